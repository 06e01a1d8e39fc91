"""One connection to one incarnation of an agent, and the answers left after its end."""

from itertools import islice

from discoagent.api.protocol import STREAMS_MAX
from discoagent.client import Disco, Spec, calls
from discoagent.client._sync.connection import Connection, Waker
from discoagent.errors import AgentUnavailable, TimeoutExpired
from tests.agent.harness import AgentProcess
from tests.client.blocking import Connect
from tests.client.stub import SHORT, Stub, error_of, friendly, silent
from tests.waiting import DEADLINE


def test_the_last_answer_of_an_ended_agent_is_read(path: str) -> None:
    """It answers and ends at once, as after `leave`; the asker looks when the end is known."""
    asked = 100
    with Stub(path, friendly) as stub:
        connection = Connection(path)
        connection.greeting(DEADLINE)
        for _ in range(asked):
            connection.send(connection.session.ask(calls.ping())[1])
        stub.wait_for("ping", asked)
        stub.stop(last_words_ms=10_000)
    while not connection.lost:
        assert connection.wait(DEADLINE)

    answers = [connection.next_reply(DEADLINE) for _ in range(asked)]

    assert [answer.outcome().result() for answer in answers] == ["a"] * asked
    assert isinstance(error_of(lambda: connection.next_reply(DEADLINE)), AgentUnavailable)
    connection.close()


def test_another_agent_on_the_same_path_is_not_the_one_that_was_spoken_to(path: str) -> None:
    with Stub(path, friendly) as first:
        connection = Connection(path)
        connection.greeting(DEADLINE)
        first.stop()
    while not connection.lost:
        assert connection.wait(DEADLINE)

    with Stub(path, friendly):
        outcome = connection.ask(calls.ping(), DEADLINE)

        assert isinstance(outcome.error, AgentUnavailable)
    connection.close()


def test_a_wake_up_does_not_extend_the_timeout(path: str) -> None:
    """Its descriptor stays readable until the wait for an answer is over."""
    waker = Waker()
    waker.wake()
    with Stub(path, silent):
        connection = Connection(path)
        connection.wait_on(waker.descriptor)
        assert connection.wait(DEADLINE)

        outcome = connection.ask(calls.ping(), SHORT)

        assert isinstance(outcome.error, TimeoutExpired)
        connection.close()
    waker.close()


def large(service: str, count: int) -> list[Spec]:
    """Return instances of 10 kB each."""
    meta = {f"k{number}": "x" * 1_000 for number in range(10)}
    return [Spec(service, id=str(number), meta=meta) for number in range(count)]


def test_more_requests_than_the_kernel_has_room_for(agent: AgentProcess, connect: Connect) -> None:
    """The agent reads on only when its answers are read, so the client must do both at once."""
    with connect(agent.socket, timeout=DEADLINE) as disco:
        disco.register_many(large("large", 300))

        assert len(disco.list("large")) == 300


def test_watches_that_are_not_read_delay_no_list(agent: AgentProcess) -> None:
    """Their changes wait in the agent, which has no need to disconnect them."""
    with Disco(agent.socket, timeout=DEADLINE) as disco:
        watches = [disco.watch("unread") for _ in range(STREAMS_MAX + 1)]
        assert {next(watch).kind for watch in watches} == {"synced"}
        disco.register_many(large("unread", 200))

        assert len(disco.list("unread")) == 200
        assert "local.unread" not in disco.status()["counters"]
        assert {event.kind for event in islice(watches[0], 200)} == {"added"}
