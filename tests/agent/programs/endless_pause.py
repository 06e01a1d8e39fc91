"""Like `longest_pause`, but no timer pushes a batch or commits one during a test."""

from discoagent.core import batching
from tests.agent.programs import longest_pause, rare_commits

if __name__ == "__main__":
    batching.PAUSE_MAX = longest_pause.LONG
    rare_commits.delay_commits()
    longest_pause.run()
