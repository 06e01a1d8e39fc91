"""What the manual tells clients in other languages about a restart of the agent."""

import msgpack
import zmq
from zmq.utils.monitor import recv_monitor_message

from tests.agent.harness import scratch_directory, start_agent
from tests.waiting import DEADLINE


def events(socket):
    while True:
        _, status, body = msgpack.unpackb(socket.recv())
        if status == 2:
            yield from body


def test_a_monitor_shows_the_new_connection_on_which_a_watch_resumes():
    noticed = zmq.EVENT_HANDSHAKE_SUCCEEDED | zmq.EVENT_DISCONNECTED
    with (
        scratch_directory() as directory,
        start_agent(directory) as agent,
        zmq.Context() as context,
        context.socket(zmq.DEALER) as socket,
        socket.get_monitor_socket(noticed) as monitor,
    ):
        socket.linger = 0
        socket.rcvtimeo = monitor.rcvtimeo = int(DEADLINE * 1000)
        socket.connect(f"ipc://{agent.socket}")
        assert recv_monitor_message(monitor)["event"] == zmq.EVENT_HANDSHAKE_SUCCEEDED
        socket.send(msgpack.packb([1, 1, "watch", {}]))
        token = next(it[6] for it in events(socket) if it[0] == "synced")

        agent.stop()
        assert recv_monitor_message(monitor)["event"] == zmq.EVENT_DISCONNECTED
        with start_agent(directory, bind=agent.bind) as restarted, restarted.raw() as other:
            other.register("web")
            while recv_monitor_message(monitor)["event"] != zmq.EVENT_HANDSHAKE_SUCCEEDED:
                pass  # an attempt that met the agent while it ended
            socket.send(msgpack.packb([1, 2, "watch", {"token": token}]))

            assert next(it[2][0] for it in events(socket) if it[0] == "added") == "web"
