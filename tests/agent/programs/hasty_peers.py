"""An agent that dials its former peers often, and soon judges a refusal.

SIGUSR2 lets two months pass on its wall clock.
"""

import signal
import sys
import time

from discoagent.agent.command import main
from discoagent.agent.peers import known_peers
from discoagent.core import former_peers


def _age(*_: object) -> None:
    before = time.time_ns
    time.time_ns = lambda: before() + 60 * 24 * 3_600 * 10**9
    print("two months have passed", file=sys.stderr, flush=True)


if __name__ == "__main__":
    former_peers.DIAL_INTERVAL = known_peers.REPORT_AFTER = 0.5
    former_peers.RENEW_MS = sys.maxsize  # the worst case: no time was renewed in these months
    signal.signal(signal.SIGUSR2, _age)
    main()
