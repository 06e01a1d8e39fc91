"""`render --keep-lost` beside an agent that loses peers."""

import pytest

from discoagent.cli.commands.render.remote_services import RemoteServices
from discoagent.cli.commands.render.rendering import Rendering
from discoagent.cli.commands.render.template import Template
from discoagent.client import Disco
from discoagent.client.choice import WatchedInstances
from discoagent.model.instance import Event
from discoagent.system.output_files import OutputFile
from tests.agent.harness import Cluster
from tests.cli.commands.render.test_render import out, rendering, template
from tests.cli.ctl import ANSWER_SECONDS, remark
from tests.cli.stubs import STATUS
from tests.client.specimens import added, removed, row, updated
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

__all__ = ["out"]

NAMED = "{% for it in service('own') + service('web') %}{{ it.node }}{% endfor %}"
ALL = "{% for it in services() %}{{ service(it.service) | join('', 'node') }}{% endfor %}"
KEPT = "keeps the last known instances: the agent has lost most of its peers"
GRACE = 5
LONG = 3 * GRACE


class Proxy:
    """A rendering on a virtual clock, and its agent `a`. The peers `b` and `c` run `web`."""

    def __init__(self, out, text=NAMED, *, keep_lost=True, **status):
        template(out).write_text(text)
        self.remarks, self.rules = [], []
        self._out, self._instances, self._now = out, WatchedInstances(), 0
        report = self.remarks.append
        remote = RemoteServices(self, report, leaves_out=True)
        self._rendering = Rendering(
            self,
            Template(template(out), self._instances, remote, node="a", members=list, report=report),
            OutputFile(str(out), mode=None, new_mode=0o644, links="any"),
            report=report,
            check=None,
            then=None,
            allow_empty=GRACE,
            keep_lost=keep_lost,
        )
        self.set_peers(alive=2, **status)
        self.receive(added(row(node="b")), added(row(node="c")))

    def status(self):
        return {**self._status, "traffic_rules": len(self.rules)}

    def traffic(self):
        return {"rules": self.rules}

    def set_peers(self, alive=0, *, isolated=False, alone=False, **others):
        """Change the status, which causes no event."""
        flags = {"ready": True, "state_unread": False, "isolated": isolated, "alone": alone}
        self._status = {**STATUS, **flags, "members": {"alive": alive + 1, **others}}

    def receive(self, *rows):
        """Deliver events, with one attempt after the last."""
        for event in map(Event.from_row, rows):
            self._instances.apply(event)
            self._rendering.take_event(event)
        _, self._due = self._rendering.attempt(self._now)

    def lose(self, nodes, cause="node-down"):
        for node in nodes:
            self.receive(removed(row(node=node), cause))

    def cut_off(self):
        self.set_peers(down=2)
        self.lose("bc")

    def text_after(self, seconds):
        """Make the attempts that the rendering asks for; return the file."""
        self._now += seconds
        while self._due is not None and self._due <= self._now:
            _, self._due = self._rendering.attempt(self._due)
        return self._out.read_text()


@pytest.mark.parametrize("text", [NAMED, ALL], ids=["by name", "all services"])
def test_all_lost_instances_stay_and_own_services_still_change(out, text):
    proxy = Proxy(out, text)
    proxy.set_peers(down=1, restarting=1)
    proxy.lose("b")
    proxy.receive(added(row("own")))
    assert proxy.text_after(0) == "ac"
    proxy.set_peers(down=2)
    proxy.lose("c")
    assert proxy.text_after(LONG) == "abc"
    proxy.receive(removed(row("own")))
    assert proxy.text_after(GRACE) == "bc"
    assert proxy.remarks.count(f"{out} {KEPT}, and may lack instances of web") == 1


def test_without_the_flag_a_template_falls_back(out):
    proxy = Proxy(out, "{{ service('web') | join('', 'node') or 'sorry' }}", keep_lost=False)
    proxy.cut_off()
    assert proxy.text_after(GRACE - 1) == "c"
    assert proxy.text_after(1) == "sorry"


@pytest.mark.parametrize(
    ("peers", "cause", "expected"),
    [
        ({"down": 2, "alive": 1}, "node-down", "bc"),
        ({"down": 2, "alive": 2}, "node-down", ""),
        ({"down": 9}, "node-left", ""),
        ({"down": 9}, "node-forgotten", ""),
        ({"down": 9, "alive": 2}, "deregistered", ""),
    ],
)
def test_both_conditions_must_hold(out, peers, cause, expected):
    proxy = Proxy(out)
    proxy.set_peers(**peers)
    proxy.lose("bc", cause)
    assert proxy.text_after(GRACE) == expected


def test_the_death_of_the_only_peer_empties_the_service(out):
    proxy = Proxy(out)
    proxy.lose("b", "node-left")
    proxy.set_peers(left=1, down=1)
    proxy.lose("c")
    assert proxy.text_after(GRACE) == ""


@pytest.mark.parametrize(
    "event",
    [removed(row(node="c")), updated(row(node="c", overlay="maint"), row(node="c"))],
    ids=["scaled to zero", "maintenance"],
)
def test_another_event_clears_the_lost_instances(out, event):
    proxy = Proxy(out)
    proxy.set_peers(down=9, alive=1)
    proxy.receive(removed(row(node="b"), "node-down"), event)
    assert proxy.text_after(GRACE) == ""


@pytest.mark.parametrize("paused", "bc")
def test_only_the_paused_one_of_the_lost_instances_goes(out, paused):
    proxy = Proxy(out)
    proxy.set_peers(down=2)
    for node in "bc":
        proxy.lose(node, "traffic" if node == paused else "node-down")
    assert proxy.text_after(LONG) == "bc".replace(paused, "")


@pytest.mark.parametrize(
    ("rule", "expected"),
    [
        ({"node": "b"}, "c"),
        ({"service": None, "node": "c"}, "b"),
        ({}, ""),
        ({"tags": ["canary"]}, "bc"),
        ({"service": "other"}, "bc"),
        ({"action": "weight"}, "bc"),
    ],
)
def test_a_later_pause_applies_to_the_lost_instances_until_it_ends(out, rule, expected):
    proxy = Proxy(out)
    proxy.cut_off()
    assert proxy.text_after(LONG) == "bc"
    proxy.rules = [{"action": "pause", "service": "web", "tags": [], "node": None, **rule}]
    assert proxy.text_after(LONG) == expected
    proxy.rules = []
    assert proxy.text_after(1) == "bc"


@pytest.mark.parametrize("text", [NAMED, ALL], ids=["by name", "all services"])
def test_lost_instances_in_maintenance_do_not_freeze_the_file(out, text):
    proxy, resting = Proxy(out, text), row(node="c", overlay="maint")
    proxy.receive(removed(row(node="b")), updated(resting, row(node="c")))
    proxy.set_peers(down=2)
    proxy.receive(removed(resting, "node-down"), added(row("own")))
    assert proxy.text_after(0) == "abc"
    assert proxy.text_after(GRACE) == "a"


@pytest.mark.parametrize(
    "peers",
    [{"alive": 2}, {"alive": 2, "down": 2}, {}, {"down": 1}],
    ids=["returned", "half returned", "forgotten", "one forgotten"],
)
def test_a_full_grace_period_follows_the_hold(out, peers):
    """The instances of a peer that returns arrive after its handshake."""
    proxy = Proxy(out)
    proxy.cut_off()
    assert proxy.text_after(LONG) == "bc"
    proxy.set_peers(**peers)
    assert proxy.text_after(GRACE) == "bc"
    assert proxy.text_after(1) == ""


def test_a_later_loss_does_not_revive_the_instances_of_an_earlier_one(out):
    proxy = Proxy(out)
    proxy.set_peers(down=3, alive=2)
    proxy.lose("b")
    proxy.set_peers(alive=2)
    assert proxy.text_after(LONG) == "c"
    proxy.set_peers(down=2)
    proxy.lose("c")
    assert proxy.text_after(LONG) == "c"


def test_instances_removed_before_most_peers_are_lost_do_not_return(out):
    proxy = Proxy(out)
    proxy.set_peers(down=2, alive=2)
    proxy.lose("bc")
    assert proxy.text_after(GRACE) == ""
    proxy.set_peers(down=4)
    proxy.receive(added(row("own")))
    assert proxy.text_after(LONG) == "a"


def test_a_start_while_the_agent_is_isolated(out):
    out.write_text("older")
    proxy = Proxy(out, isolated=True)
    proxy.set_peers(down=4)
    proxy.receive(*(removed(row(node=it), "node-down") for it in "bc"))
    assert proxy.text_after(LONG) == "bc"


def test_the_instances_outlast_a_restart_that_leaves_the_agent_alone(out):
    proxy = Proxy(out)
    proxy.cut_off()
    proxy.set_peers(alone=True)
    assert proxy.text_after(LONG) == "bc"


def test_the_flag_needs_a_grace_period(ask, out):
    ran = ask("render", template(out), out, "--once", "--keep-lost", "--allow-empty", "0")
    assert (ran.code, out.exists()) == (2, False)
    assert "--keep-lost cannot be combined with --allow-empty 0" in ran.err


@pytest.mark.soak
def test_the_instances_of_stopped_agents_stay_until_they_are_forgotten(ask, out):
    template(out).write_text(NAMED)
    with (
        Cluster("a", "b", "c", settings={"timing.restart_grace": "5s"}) as cluster,
        Disco(cluster["a"].socket, timeout=ANSWER_SECONDS) as disco,
    ):
        disco.register("own", static=True, hold=False)
        for node in "bc":
            with cluster[node].raw() as peer:
                peer.register("web", lifetime=["static"])
        wait_until(lambda: len(disco.list("web")) == 2)
        options = ("--socket", cluster["a"].socket, "--keep-lost", "--allow-empty", "50ms")
        with rendering(out, *options) as process:
            for node in "bc":
                cluster[node].stop()
            while KEPT not in (said := remark(process)):
                assert said.endswith("is written")
            disco.deregister("own")
            wait_until(lambda: out.read_text() == "bc")

            (copy := out.with_name("copy")).write_text("bc")
            assert ask("render", template(out), copy, "--once", *options).code == 0
            assert copy.read_text() == ""

            for node in "bc":
                disco.forget(node)
            wait_until(lambda: out.read_text() == "")
