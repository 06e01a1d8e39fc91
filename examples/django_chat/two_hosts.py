"""Start the chat twice on this machine, beside two agents of one cluster, until Ctrl-C:

discoctl dev 2 -- python examples/django_chat/two_hosts.py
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
UVICORN = ["-m", "uvicorn", "chat:application", "--lifespan", "off", "--log-level", "warning"]


def serve(agent: Path, visitor: str) -> subprocess.Popen[bytes]:
    """Start uvicorn on a free port, beside the agent with this socket."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = subprocess.Popen(
            [sys.executable, "-B", *UVICORN, "--fd", str(listener.fileno())],
            cwd=Path(__file__).parent,
            env={**os.environ, "DISCO_SOCKET": str(agent)},
            pass_fds=[listener.fileno()],
            start_new_session=True,  # Ctrl-C reaches it through `main` alone
        )
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/?name={visitor}"
    print(f"{agent.stem}: {url}  (pid {server.pid})", flush=True)
    return server


def main() -> None:
    """Serve until a signal comes, or no server is left."""
    if missing := [it for it in ("channels", "uvicorn", "websockets") if find_spec(it) is None]:
        sys.exit(f"the chat needs: pip install {' '.join(missing)}")
    directory = Path(os.environ.get("DISCO_SOCKET", "")).parent
    agents = {directory / f"{node}.sock": visitor for node, visitor in VISITORS.items()}
    if not all(agent.exists() for agent in agents):
        sys.exit(f"the chat needs two agents: discoctl dev 2 -- python {sys.argv[0]}")

    signals: list[int] = []
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT):
        signal.signal(number, lambda number, _frame: signals.append(number))
    servers = [serve(*each) for each in agents.items()]
    print("Open both, also in several tabs. Kill a server, or end all with Ctrl-C.", flush=True)
    while not signals and None in [server.poll() for server in servers]:
        time.sleep(0.1)
    for server in servers:
        server.terminate()
    for server in servers:
        server.wait()
    sys.exit(0 if signals else "both servers have ended")


if __name__ == "__main__":
    main()
