"""An agent that retries its state directory and its keys only once an hour."""

from discoagent.agent import incarnation
from discoagent.agent.command import main
from discoagent.store import store

if __name__ == "__main__":
    store.RETRY_SECONDS = incarnation.SEND_AGAIN = 3600.0
    main()
