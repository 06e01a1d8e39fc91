"""The operations `multiplex`, `subscribe` and `unsubscribe`, against a real agent."""

import signal
from contextlib import suppress

import pytest

from discoagent import Disco
from discoagent.api.protocol import WATCH_CREDIT
from discoagent.errors import InvalidRequest
from discoagent.model.presence import TopicEvent
from tests.agent.constants import FEW_TOPICS, ORDINARY, STREAMS, SUBSCRIBED
from tests.agent.harness import Cluster, Raw, scratch_directory, start_agent
from tests.agent.users import STRANGER, as_user
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

KINDS = ["watch", "listen"]
FULL = [f"user:{it}" for it in range(SUBSCRIBED)]


class Multiplexed:
    """A multiplexed stream of a `Raw`."""

    def __init__(self, raw, kind):
        self.raw, self.number = raw, raw.send("multiplex", kind=kind)
        assert raw.answer_to(self.number) == [self.number, 2, []]

    def subscribe(self, *topics, **position):
        return self.raw.ask("subscribe", stream=self.number, topics=topics, **position)

    def refusal(self, *topics, **position):
        return self.raw.refusal("subscribe", stream=self.number, topics=topics, **position)

    def row(self):
        (row,) = self.raw.answer_to(self.number)[2]
        return row

    def opened(self, topic):
        """Return the number of the stream that the next row announces for this topic."""
        kind, name, number = self.row()
        assert (kind, name, number < 0) == ("opened", topic, True)
        return number


def assert_nothing_came(raw):
    raw.ask("ping")
    raw.ask("ping")  # batches may follow the answers of their turn
    assert raw._early == []


@pytest.fixture(scope="module")
def agent():
    with scratch_directory() as directory:
        config = directory / "agent.toml"
        config.write_text('socket_mode = "0666"\n[policy]\nlisten = { secret = [] }\n')
        flags = ["--config", str(config)]
        with start_agent(directory, constants=FEW_TOPICS, arguments=flags) as agent:
            agent.wait_caught_up()  # or that event would come between the expected ones
            yield agent


@pytest.fixture
def raw(agent):
    with Raw(agent.socket) as raw:
        yield raw


@pytest.fixture
def disco(agent):
    with Disco(agent.socket) as disco:
        yield disco


@pytest.mark.release_only
def test_the_first_event_opens_an_ordinary_watch(raw, disco):
    disco.track("occupied", "ann")
    stream = Multiplexed(raw, "watch")
    assert stream.subscribe("room", "idle", "occupied")["declined"] == {"occupied": "metas"}
    disco.register("room", port=80)  # a service of the same name
    assert_nothing_came(raw)

    bob = disco.track("room", "bob", {"step": 0})
    number = stream.opened("room")
    for step in range(WATCH_CREDIT):
        (row,) = raw.answer_to(number)[2]
        assert TopicEvent.from_row(row).meta["step"] == step
        bob.update({"step": step + 1})
    assert_nothing_came(raw)

    raw.send("more", watch=number, batches=1)
    assert raw.answer_to(number)[2][0][0] == "updated"
    raw.ask("cancel", watch=number)
    assert raw.answer_to(number) == [number, 0, {}]


def test_a_flooded_listener_uses_only_its_own_credit(raw, disco):
    stream = Multiplexed(raw, "listen")
    disco.broadcast("quiet", "too early")
    assert stream.subscribe("busy", "quiet") == {"declined": {}, "missed": []}
    for _ in range(2 * WATCH_CREDIT):
        disco.broadcast("busy", "noise")
    disco.broadcast("quiet", "mail")

    stream.opened("busy")
    ((_, topic, *_, body),) = raw.answer_to(stream.opened("quiet"))[2]
    assert (topic, body[0]) == ("quiet", "mail")


@pytest.mark.parametrize("kind", KINDS)
def test_nothing_is_opened_after_unsubscribe_or_cancel(raw, disco, kind):
    one, other = Multiplexed(raw, kind), Multiplexed(raw, kind)
    one.subscribe("left")
    other.subscribe("left")
    for _ in range(2):  # the second one is no error
        assert raw.ask("unsubscribe", stream=one.number, topics=["left"]) == {}
    raw.ask("cancel", watch=other.number)
    assert raw.answer_to(other.number) == [other.number, 0, {}]

    disco.track("left", "bob").close()
    disco.broadcast("left", "mail")
    assert_nothing_came(raw)


@pytest.mark.parametrize("end", ["unsubscribe", "cancel"])
def test_an_opened_listener_stays_in_its_stream_until_it_is_ended(raw, disco, end):
    stream = Multiplexed(raw, "listen")
    stream.subscribe("used")
    disco.broadcast("used", "first")
    raw.answer_to(number := stream.opened("used"))
    assert "already subscribed" in stream.refusal("used").message

    if end == "cancel":
        raw.ask("cancel", watch=number)
        raw.answer_to(number)
    else:
        raw.ask("unsubscribe", stream=stream.number, topics=["used"])
    disco.broadcast("used", "second")

    stream.subscribe("used")
    assert_nothing_came(raw)


@pytest.mark.parametrize("kind", KINDS)
def test_a_refused_request_names_its_cause_and_changes_nothing(raw, kind):
    stream = Multiplexed(raw, kind)
    stream.subscribe(FULL[0])
    wrong = {"resume": 1} if kind == "watch" else {"token": "9.later"}

    refusals = [
        stream.refusal(FULL[1], FULL[0]),
        stream.refusal(*FULL[1:], "one too many"),
        stream.refusal(FULL[1], **wrong),
        stream.refusal(),
        raw.refusal("subscribe", stream=999, topics=["a"]),
        raw.refusal("unsubscribe", stream=999, topics=["a"]),
        raw.refusal("multiplex", kind="monitor"),
    ]

    fields = ["topics", "topics", *wrong, "topics", "stream", "stream", "kind"]
    assert [it.field for it in refusals] == fields
    assert "user:0' is already subscribed" in refusals[0].message
    assert refusals[1].kind == "limit"
    assert "no multiplexed stream with the number 999" in refusals[4].message
    assert stream.subscribe(*FULL[1:])["declined"] == {}


def test_a_stream_belongs_to_its_connection(agent, raw):
    stream = Multiplexed(raw, "watch")
    with Raw(agent.socket) as other:
        assert other.refusal("subscribe", stream=stream.number, topics=["a"]).field == "stream"


@pytest.mark.parametrize("kind", KINDS)
def test_the_end_of_a_connection_frees_its_quotas(agent, raw, kind):
    with Raw(agent.socket) as first:
        streams = [Multiplexed(first, kind) for _ in range(STREAMS - 1)]
        streams[0].subscribe(*FULL)
        last = Multiplexed(raw, kind)
        assert raw.refusal("multiplex", kind=kind).kind == last.refusal("further").kind == "limit"

    def subscribed():
        with suppress(InvalidRequest):
            return last.subscribe(*FULL)

    wait_until(subscribed)
    Multiplexed(raw, kind)


def test_opened_watches_count_as_watches_of_one_topic(raw, disco):
    streams = [Multiplexed(raw, "watch") for _ in range(ORDINARY + 1)]
    for stream in streams:
        stream.subscribe("popular")

    disco.track("popular", "bob")

    *admitted, refused = (raw.answer_to(it.opened("popular")) for it in streams)
    assert [body[0][0] for _, _, body in admitted] == ["added"] * ORDINARY
    assert "3 watches of one topic, the maximum" in refused[2]["message"]
    assert raw.watch("web").present() == []


@pytest.mark.root
def test_another_user_has_own_quotas_and_the_policy_of_each_topic(agent, raw):
    for kind in KINDS:
        Multiplexed(raw, kind).subscribe(*FULL)

    def declined():
        with Raw(agent.socket) as other:
            streams = [Multiplexed(other, it) for it in KINDS]
            found = [it.subscribe("secret", "open")["declined"] for it in streams]
            for topic in ("secret", "open"):
                other.ask("broadcast", topic=topic, event="mail")
            streams[1].opened("open")
            return found

    assert as_user(STRANGER, declined) == [{}, {"secret": "policy"}]


@pytest.mark.parametrize("stop", [signal.SIGTERM, signal.SIGKILL], ids=["clean", "kill"])
def test_a_token_declines_the_topics_that_had_a_visit(stop):
    with Cluster("a") as cluster:
        with Raw(cluster["a"].socket) as raw, Disco(cluster["a"].socket) as disco:
            disco.track("earlier", "ann").close()
            token = Multiplexed(raw, "watch").subscribe("idle")["token"]
        cluster["a"].stop(stop)
        with Raw(cluster.start("a").socket) as raw, Disco(cluster["a"].socket) as disco:
            disco.track("visited", "bob").close()

            answer = Multiplexed(raw, "watch").subscribe("earlier", "idle", "visited", token=token)

    assert answer["declined"] == {"visited": "metas"}


def test_one_row_pauses_all_listeners_without_unread_messages():
    topics = ["idle", "read", "unread"]
    with Cluster("a") as cluster:
        with Raw(cluster["a"].socket) as raw, Disco(cluster["a"].socket) as disco:
            incarnation = raw.ask("hello")["incarnation"]
            stream = Multiplexed(raw, "listen")
            stream.subscribe(*topics)
            raw.answer_to(raw.send("listen", topics=["ordinary"]))
            disco.broadcast("read", "mail")
            stream.opened("read")
            disco.broadcast("unread", "mail")
            unread = stream.opened("unread")
            for _ in range(WATCH_CREDIT):
                raw.answer_to(unread)
                disco.broadcast("unread", "mail")
            cluster["a"].stop()

            assert stream.row() == ["paused", incarnation, ["unread"]]
            assert [it[0] for it in raw.answer_to(unread)[2]] == ["message", "paused"]

        with Raw(cluster.start("a").socket) as raw:
            raw.ask("broadcast", topic="idle", event="meanwhile")
            stream = Multiplexed(raw, "listen")

            answer = stream.subscribe(*topics, "ordinary", "new", resume=incarnation)
            assert answer["missed"] == ["new"]
            assert raw.answer_to(stream.opened("idle"))[2][0][-1][0] == "meanwhile"
