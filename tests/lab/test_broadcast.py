"""Broadcasts over a real network that loses packets, and splits."""

import pytest

from tests.lab.cluster import Cluster
from tests.lab.waiting import DEADLINE


@pytest.mark.lab
def test_loss_and_a_split_delay_messages_but_lose_none():
    with Cluster(2) as cluster:
        cluster.start()
        sender = cluster[1].disco
        with cluster[2].disco.listen("t") as messages:

            def send(numbers):
                for number in numbers:
                    sender.broadcast("t", str(number), {"text": "x" * 500})

            def heard(count):
                return [it.event or it.cause for it in map(messages.poll, [DEADLINE] * count)]

            cluster.lab.loss(3)
            send(range(200))
            assert heard(200) == list(map(str, range(200)))

            cluster.lab.split({1}, {2})
            send(range(200, 210))
            assert heard(1) == ["node-lost"]
            cluster.lab.heal()
            assert heard(10) == list(map(str, range(200, 210)))
