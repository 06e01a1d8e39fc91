"""Broadcasts in a cluster with an agent of 0.4.0."""

import pytest

from discoagent import Disco, InvalidRequest
from tests.releases.known import RELEASES
from tests.releases.running import TODAY, Site, send_change
from tests.waiting import DEADLINE

pytestmark = pytest.mark.releases


def test_it_gets_no_message_that_it_does_not_know_and_passes_the_feature_on(code_of):
    earlier = code_of(next(it for it in RELEASES if it.version == "0.4.0"))
    with Site(keyed=True) as site:
        old, sender = site.cluster(earlier, TODAY)
        with Disco(sender.socket) as disco, disco.listen("t"):
            disco.broadcast("t", "first")
            send_change(sender, "after-the-feature", [old])
            listener = site.host("c").start(TODAY, "--join", old.bind)
            with Disco(listener.socket) as other, other.listen("t") as messages:
                disco.broadcast("t", "second")
                assert messages.poll(DEADLINE).event == "second"
                other.broadcast("t", "answer")

            # Its former incarnation has fetched, but must not bring it the sender's last Batch.
            listener.stop()
            listener.start(earlier, "--join", old.bind)
            send_change(listener, "went-back", [sender])
            send_change(sender, "connected", [listener])
            sender.stop()

        send_change(listener, "afterwards", [old])
        assert old.dropped() == listener.dropped() == {}
        with Disco(old.socket) as disco:
            for call in (lambda: disco.broadcast("t", "e"), lambda: disco.listen("t")):
                with pytest.raises(InvalidRequest, match=r"too old .* upgrade it to 0\.5\.0"):
                    call()
