"""How each kind of answer is read: as a map from the ids of entries to what it says about them.

The functions for the doors must run in the network of their host.
"""

import contextlib
import http.client
import ipaddress
import json

import dns.exception
import dns.message
import dns.query
import dns.rcode

from discoagent import AgentUnavailable, DatacenterUnreachable, TimeoutExpired
from tests.doors.door import ask
from tests.whole.model import SERVICES, TOPICS, id_at
from tests.whole.world import DOORS

DNS_PATIENCE = 3.0  # seconds; a query to a door that restarts is lost


class NoAnswerError(Exception):
    """An error that the manual allows during a fault."""


NO_ANSWER = (
    NoAnswerError,
    AgentUnavailable,
    DatacenterUnreachable,
    TimeoutExpired,
    OSError,
    EOFError,
    http.client.HTTPException,
    dns.exception.Timeout,
)

# -- what the model expects ------------------------------------------------------------------------


def in_full(entry):
    if entry.name in TOPICS:
        return (entry.name, entry.label, entry.meta["v"])
    where = (entry.place.node, entry.address, entry.version)
    return (entry.name, *where, [entry.label], entry.meta["v"], entry.state)


def port_of(entry):
    return entry.version


# -- the library and the native routes -------------------------------------------------------------


def instance(row):
    """Read the JSON of an instance."""
    where = (row["node"], row["address"], row["port"])
    return row["id"], (row["service"], *where, list(row["tags"]), row["meta"]["v"], row["state"])


def meta(topic, key, fields):
    return fields["id"], (topic, key, fields["v"])


def unique(pairs):
    pairs = list(pairs)
    assert len(dict(pairs)) == len(pairs), f"an answer has an entry twice: {pairs}"
    return dict(pairs)


def listed(disco, dc):
    rows = disco.list(all=True, dc=dc)
    if disco.stale is not None or disco.partial:
        raise NoAnswerError("stale or partial")
    return unique(instance(it.to_json()) for it in rows)


def present(disco, dc):
    return _metas(lambda topic: disco.presence(topic, dc=dc))


def _metas(keys_of):
    return unique(
        meta(topic, key, it)
        for topic in TOPICS
        for key, metas in keys_of(topic).items()
        for it in metas
    )


def http_instances(dc):
    return unique(map(instance, _get(f"/v1/instances?all=1&dc={dc}")))


def http_presence(dc):
    return _metas(lambda topic: _get(f"/v1/presence?topic={topic}&dc={dc}"))


def _get(path):
    answer = ask(DOORS["http"], path)
    return _json(path, answer.status, answer.body)


def _json(path, status, body):
    if status in (503, 504) or (status, body.strip()) == (500, b"No path to datacenter"):
        raise NoAnswerError(f"{status} {body}")
    assert status == 200, f"GET {path}: {status} {body}"
    return json.loads(body)


# -- Consul's routes -------------------------------------------------------------------------------


def consul_health(dc):
    rows = (row for it in SERVICES for row in _get(f"/v1/health/service/{it}?dc={dc}"))
    return unique(map(_health, rows))


def _health(row):
    failing = {it["CheckID"].split(":")[0] for it in row["Checks"] if it["Status"] != "passing"}
    state = "maint" if "_service_maintenance" in failing else "critical" if failing else "passing"
    it = row["Service"]
    where = (row["Node"]["Node"], it["Address"], it["Port"])
    return it["ID"], (it["Service"], *where, it["Tags"], it["Meta"]["v"], state)


class BlockingQuery:
    """Each call returns the next answer. It waits so long that a missed change is noticed."""

    def __init__(self, service, dc):
        self._path = f"/v1/health/service/{service}?dc={dc}&wait=10m"
        self._index = 0

    def __call__(self):
        path = f"{self._path}&index={self._index}"
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", DOORS["http"])) as door:
            door.request("GET", path)
            answer = door.getresponse()
            rows = _json(path, answer.status, answer.read())
        self._index = int(answer.headers["X-Consul-Index"])
        return unique(map(_health, rows))


# -- DNS and the template --------------------------------------------------------------------------


def dns_records(dc, prefix=""):
    return unique(it for name in SERVICES for it in _srv(f"{prefix}{name}.service.{dc}.consul"))


def _srv(name):
    query = dns.message.make_query(name, "SRV", use_edns=0, payload=8192)
    answer = dns.query.udp(query, "127.0.0.1", DNS_PATIENCE, DOORS["dns"], raise_on_truncation=True)
    if answer.rcode() == dns.rcode.SERVFAIL:
        raise NoAnswerError(f"SERVFAIL for {name}")
    assert answer.rcode() in (dns.rcode.NOERROR, dns.rcode.NXDOMAIN), answer
    return [
        (id_at(ipaddress.IPv4Address(int(it.target[0], 16))), it.port)
        for records in answer.answer
        for it in records
    ]


def rendered(path):
    return unique((name, int(port)) for name, port in map(str.split, path.read_text().splitlines()))
