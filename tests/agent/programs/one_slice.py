"""An agent that never gets beyond the first slice of an ended process's metas."""

from discoagent.agent.command import main
from discoagent.agent.registry import ended_entries

if __name__ == "__main__":
    ended_entries.UNPUSHED_MAX = 0
    main()
