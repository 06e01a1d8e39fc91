"""An agent with the user of `unprivileged.py`, which makes that door a privileged one."""

from discoagent.agent.command import main
from tests.doors.unprivileged import become_the_door

if __name__ == "__main__":
    become_the_door()
    main()
