"""An agent whose command in `join` runs out of time soon after it has written to stderr."""

from discoagent.agent.command import main
from discoagent.agent.health.command import CommandRun
from discoagent.agent.join import listing

give_up = CommandRun._give_up


def give_up_once_it_has_written(run: CommandRun, why: str) -> None:
    """Extend the time of a command that starts slowly, because the warning quotes its stderr."""
    _, errors = run._kept()
    if why in ("time", "load") and not errors:
        run._timer = run._loop.call_later(listing.TIMEOUT, run._give_up, "time")
    else:
        give_up(run, why)


if __name__ == "__main__":
    listing.TIMEOUT = 0.2
    CommandRun._give_up = give_up_once_it_has_written
    main()
