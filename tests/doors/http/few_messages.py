"""An agent with low limits for broadcasts.

A user may have one listener, whose queue is short. The topic `fast` has no allowance left.
"""

from discoagent.agent.command import main
from discoagent.broadcast import limits, listeners
from discoagent.broadcast.allowance import Allowances
from discoagent.broadcast.exchange import Exchange

if __name__ == "__main__":
    listeners.LISTENERS_PER_USER_MAX = 1
    listeners.Listeners.__init__.__kwdefaults__["queue_bytes"] = 64 * 1024
    post = Exchange.post

    def post_unless_fast(exchange, uid, topic, body, now):
        if topic == "fast":
            Allowances().take(uid, 3 * limits.USER_BYTES_PER_SECOND, now)
        return post(exchange, uid, topic, body, now)

    Exchange.post = post_unless_fast
    main()
