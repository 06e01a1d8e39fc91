"""Start the room twice on this machine, beside two agents of one cluster, until Ctrl-C:

discoctl dev 2 -- python examples/room/two_hosts.py
"""

import os
import signal
import socket
import subprocess
import sys
import time
from importlib.util import find_spec
from pathlib import Path

VISITORS = {"dev-1": "alice", "dev-2": "bob"}
STOPPING = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)


def serve(agent: Path, visitor: str) -> subprocess.Popen:
    """Start uvicorn on a free port, beside the agent with this socket."""
    sessions = agent.with_name("room-sessions.db")  # both servers share it
    with socket.create_server(("127.0.0.1", 0)) as listener:
        argv = [sys.executable, "-B", "-m", "uvicorn", "app:app", "--log-level", "warning"]
        server = subprocess.Popen(
            [*argv, "--fd", str(listener.fileno())],
            cwd=Path(__file__).parent,
            env={**os.environ, "DISCO_SOCKET": str(agent), "ROOM_SESSIONS": str(sessions)},
            pass_fds=[listener.fileno()],
            start_new_session=True,  # Ctrl-C reaches it through `main` alone
        )
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/?name={visitor}"
    print(f"{agent.stem}: {url}  (pid {server.pid})", flush=True)
    return server


def main() -> None:
    """Serve until a signal comes, or no server is left."""
    if missing := [it for it in ("fastapi", "uvicorn", "websockets") if find_spec(it) is None]:
        sys.exit(f"the room needs: pip install {' '.join(missing)}")
    directory = Path(os.environ.get("DISCO_SOCKET", "")).parent
    agents = {directory / f"{node}.sock": visitor for node, visitor in VISITORS.items()}
    if not all(agent.exists() for agent in agents):
        sys.exit(f"the room needs two agents: discoctl dev 2 -- python {sys.argv[0]}")

    signals: list[int] = []
    for number in STOPPING:
        signal.signal(number, lambda number, _frame: signals.append(number))
    servers = [serve(*each) for each in agents.items()]
    print("Sign in at both. Reload, sign out, or kill a server. Ctrl-C ends all.", flush=True)
    while not signals and None in [server.poll() for server in servers]:
        time.sleep(0.1)
    for server in servers:
        server.terminate()
    for server in servers:
        server.wait()
    sys.exit(0 if signals else "both servers have ended")


if __name__ == "__main__":
    main()
