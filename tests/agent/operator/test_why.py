"""Why an agent sees another as it does, after real ends."""

import signal
from typing import Any

from discoagent.model.instance import Instance
from tests.agent.harness import STEADY, STEADY_GRACE, Cluster, Raw
from tests.waiting import wait_until


def states(asker: Raw, node: str) -> list[str]:
    """Return through which states a node has gone."""
    return [change["after"] for change in asker.ask("why", node=node)["changes"]]


def last(asker: Raw, node: str, state: str) -> Any:
    """Return the explanation of a node once it is in that state."""
    wait_until(lambda: asker.ask("why", node=node)["state"] == state)
    return asker.ask("why", node=node)


def test_each_end_has_its_evidence() -> None:
    """Killed: its port refuses. Stopped: a farewell. Left: for good. Forgotten: the operator."""
    with Cluster("a", "b", "c", "d", settings=STEADY) as cluster, cluster["a"].raw() as a:
        alive = a.ask("why", node="b")
        assert (alive["state"], alive["clears"], alive["due_ms"]) == ("alive", None, None)
        assert alive["evidence"]["spoke_ms"] is not None
        assert a.ask("why", node="a")["changes"] == []
        assert a.refusal("why", node="x").code == 1
        with cluster["d"].raw() as d:
            d.ask("maint", on=True, reason="new disk")
        wait_until(lambda: a.ask("why", node="d")["maint"])
        assert a.ask("why", node="d")["maint"]["reason"] == "new disk"
        assert a.ask("why", node="c")["maint"] is None

        with cluster["b"].raw() as b:
            b.register("web", lifetime=["static"])
        wait_until(lambda: a.list("web"))
        cluster["b"].kill()
        killed = last(a, "b", "restarting")
        (web,) = a.list("web")
        assert web.state == "restarting"
        assert str(web.reason).startswith("agent away for ")
        assert Instance.from_row(a.ask("get", id="web")["row"]).reason is not None
        assert killed["reason"] == "its port refuses connections"
        assert killed["evidence"]["port"] == "refused"
        assert 0 <= 1000 * STEADY_GRACE - killed["due_ms"] < 5_000
        assert killed["changes"][-1]["evidence"]["refused_ms"] is not None

        cluster["c"].stop(signal.SIGTERM)
        stopped = last(a, "c", "restarting")
        assert stopped["evidence"]["farewell"] is True

        with cluster["d"].raw() as d:
            d.ask("leave")
        left = last(a, "d", "left")
        assert left["reason"] == "it left the cluster"
        assert left["changes"][-1]["before"] == "alive"

        a.ask("forget", node="b")
        forgotten = last(a, "b", "forgotten")
        assert (forgotten["evidence"], forgotten["reason"]) == (
            None,
            "forgotten by an operator on this node",
        )
        assert states(a, "b") == ["alive", "restarting", "forgotten"]
