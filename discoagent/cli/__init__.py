"""`discoctl`. The commands are in `commands/`; the other modules have what they share.

app           the table of all commands, and the handling of errors
command       global options, types of values, exit codes, `--help`
completion    shell completion
output        the formats of `-o`
views         the columns and lines of the human formats
child         child processes, their signals and their registration
turn_wait     the wait for this host's turn, beside its other jobs
turn_job      a command that runs within that turn
inheritance   the environment of a wrapped command
absent_agent  `--wait-for-agent`
programs      where the programs of this installation are
"""

from discoagent.cli.app import main

__all__ = ["main"]
