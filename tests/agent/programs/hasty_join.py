"""An agent whose command in `join` runs again after a twentieth of a second."""

from discoagent.agent import command
from discoagent.agent.health import process_reaper
from discoagent.agent.join import listing


def main() -> None:
    """Run the agent with short pauses."""
    listing.FIRST_PAUSE = listing.LONGEST_PAUSE = 0.05
    process_reaper.LOOK_INTERVAL = 0.02
    command.main()


if __name__ == "__main__":
    main()
