"""The parts of a check that stay on its host, and how a listed check gets them back."""

import pytest

from discoagent.api import check_notation, check_rules
from discoagent.errors import InvalidRequest
from discoagent.model.check import Check
from discoagent.model.concealment import as_listed, is_concealed, restored

ONE, TWO = Check.exec(["ping", "one"]), Check.exec(["ping", "two"])
LISTED = Check.exec(["ping", "..."])


@pytest.mark.parametrize(
    ("given", "listed"),
    [
        ("exec:mysqladmin -psecret ping", "exec:mysqladmin ..."),
        ("exec:PGPASSWORD=secret pg_isready", "exec:PGPASSWORD ..."),
        ("exec:PGPASSWORD=secret", "exec:PGPASSWORD ..."),
        ("exec:'mysqladmin -psecret'", "exec:mysqladmin ..."),
        ("exec:redis://:secret@db", "exec:redis ..."),
        ("exec:$secret", "exec:... ..."),
        ("exec:curl -u a:secret db || exit 2", "exec:/bin/sh ..."),
        ("http:/health?token=secret#more", "http:/health?..."),
        ("https://a:secret@db/health#secret?more", "https://db/health#..."),
        ("http://db?secret", "http://db?..."),
        ("https://hc/ping/0b7f3c1e-5a1d-4c57-9a53-2f1e0c9d7b11", "https://hc/ping/..."),
        ("http:/hooks/T0K3Nx9f2/status?a=b", "http:/hooks/..."),
        ("http:/health;jsessionid=1F2E3D", "http:/..."),
        ("http:/abcdefghijklmnopqrstuvwxyz", "http:/..."),
        ("http://u:12/SECRET@host/", "http://u:12/..."),
    ],
)
def test_a_secret_is_concealed(given, listed):
    check = check_notation.parse(given)
    copy = check_rules.read_one(as_listed(check).packed(), "check")

    assert str(copy) == listed
    assert (is_concealed(check), is_concealed(copy)) == (False, True)
    assert restored([copy], [check]) == (check,)


@pytest.mark.parametrize(
    "given",
    ["exec:/opt/prüf/check_db-1.sh", "http:/a/b...", "tcp:db:1", "grpc:/x?...", "ttl:1s"]
    + [f"http:{it}" for it in ("/", "/health", "/v1/actuator/health", "/db1/health", "/-/ready")]
    + [f"http:{it}" for it in ("/api/v1beta1/healthCheck/", "/_cluster/health", "//db.example")],
)
def test_any_other_check_is_listed_as_it_is(given):
    check = check_notation.parse(given)

    assert as_listed(check) == check
    assert not is_concealed(check)


@pytest.mark.parametrize(
    ("wanted", "before", "right"),
    [
        ([LISTED, LISTED], [ONE, TWO], [ONE, TWO]),
        ([LISTED, ONE], [ONE, TWO], [TWO, ONE]),
        ([LISTED._replace(rise=3)], [ONE], [ONE._replace(rise=3)]),
        (
            [LISTED._replace(id="b")],
            [ONE._replace(id="a"), TWO._replace(id="b")],
            [TWO._replace(id="b")],
        ),
        (
            [LISTED._replace(id="a")],
            [Check.exec(["dig", "one"], id="a")],
            [LISTED._replace(id="a")],
        ),
        ([LISTED, LISTED], [ONE], [ONE, LISTED]),
    ],
)
def test_each_copy_gets_its_own_original(wanted, before, right):
    assert list(restored(wanted, before)) == right


@pytest.mark.parametrize(
    "table",
    [
        {"http": "htp://db/?token=secret"},
        {"http": "htp://db/?user=a@secret"},
        {"http": "http://a:secret?secret@db/"},
        {"http": "/a b#secret"},
        {"http": "/?token=secret"},  # a node has no port
        {"exec": "mysqladmin -p'secret"},
        {"exec": "PASSWORD=secret" + " a" * 10_000},
        {"exec": ["mysqladmin", *["-psecret"] * 100]},
    ],
    ids=range(8),
)
def test_an_error_quotes_no_secret(table):
    """The errors of service files go to the log."""
    with pytest.raises(InvalidRequest) as caught:
        check_rules.of_node(check_notation.from_table(table | {"id": "a"}).packed(), "check")

    assert "secret" not in caught.value.message


def test_an_error_shows_the_options_but_no_secret_of_a_path():
    assert "http:/health,fall=x" in check_rules.shown("http:/health,fall=x")
    assert "T0K3N" not in check_rules.shown("http:/hooks/T0K3Nx9f2,fall=x")
