"""An agent that stores the first checkpoint of its event log at once, and prints that."""

from discoagent.agent.command import main
from discoagent.agent.events import log_store

checkpoint = log_store.LogStore.checkpoint


async def announced_checkpoint(self: log_store.LogStore) -> None:
    await checkpoint(self)
    print("checkpoint stored", flush=True)


if __name__ == "__main__":
    log_store.CHECKPOINT_AFTER = 0
    log_store.LogStore.checkpoint = announced_checkpoint  # type: ignore[method-assign]
    main()
