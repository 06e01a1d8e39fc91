"""Writes over HTTP, and a model of what each may do to the catalog.

The catalog maps a service and an id to `Held`. A write yields each catalog on its way, with None
for a status until it is complete: one without an answer may have stopped at any of them.
"""

from itertools import permutations
from typing import NamedTuple

ROOT = 0


class Held(NamedTuple):
    user: int
    port: int
    is_static: bool
    checks: frozenset[str]


def catalog_of(instances):
    return frozendict(
        {
            (it.service, it.id): Held(
                int(it.meta["via"].removeprefix("http/")),
                it.port,
                it.lifetime.kind == "static",
                frozenset(check["id"] for check in it.checks),
            )
            for it in instances
        }
    )


def _without(catalog, key):
    return frozendict({other: it for other, it in catalog.items() if other != key})


def _may_change(user, held):
    return held is None or user in {held.user, ROOT}


def _meant(catalog, user, service_id):
    """Return the keys that an id may mean. The door takes the oldest of them."""
    same = [key for key in catalog if key[1] == service_id]
    own, roots = ([key for key in same if catalog[key].user == it] for it in (user, ROOT))
    return own or roots or same


def _taking_check(catalog, user, check, key):
    yield None, catalog
    for other, it in sorted(catalog.items()):
        if other != key and it.user == user and check in it.checks:
            catalog |= {other: it._replace(checks=it.checks - {check})}
            yield None, catalog
    yield 200, catalog


class Register(NamedTuple):
    user: int
    service: str
    id: str
    port: int
    check: str | None

    def request(self):
        body = {"Name": self.service, "ID": self.id, "Port": self.port}
        check = {"Check": {"CheckID": self.check, "TTL": "1h"}} if self.check else {}
        return "PUT", "/v1/agent/service/register", body | check

    def outcomes(self, catalog):
        key = self.service, self.id
        former = catalog.get(key)
        if not _may_change(self.user, former):
            yield 403, catalog
            return
        owner = former.user if former and not self.check else self.user
        checks = frozenset({*(former.checks if former else ()), self.check} - {None})
        catalog |= {key: Held(owner, self.port, True, checks)}
        for other, it in sorted(catalog.items()):
            if other != key and other[1] == self.id and it.user == self.user:
                yield None, catalog
                catalog = _without(catalog, other)
        yield from _taking_check(catalog, self.user, self.check, key)


class Deregister(NamedTuple):
    user: int
    id: str

    def request(self):
        return "PUT", f"/v1/agent/service/deregister/{self.id}", None

    def outcomes(self, catalog):
        if not (meant := _meant(catalog, self.user, self.id)):
            yield 404, catalog
        for key in meant:
            if not _may_change(self.user, catalog[key]):
                yield 403, catalog
                continue
            after = _without(catalog, key)
            for other, it in sorted(after.items()):
                if other[1] == self.id and it.is_static and it.user == catalog[key].user:
                    yield None, after
                    after = _without(after, other)
            yield 200, after


class AddCheck(NamedTuple):
    user: int
    id: str
    check: str

    def request(self):
        body = {"Name": self.check, "ServiceID": self.id, "TTL": "1h"}
        return "PUT", "/v1/agent/check/register", body

    def outcomes(self, catalog):
        if not (meant := _meant(catalog, self.user, self.id)):
            yield 500, catalog
        for key in meant:
            held = catalog[key]
            if _may_change(self.user, held):
                after = catalog | {key: held._replace(checks=held.checks | {self.check})}
                yield from _taking_check(after, self.user, self.check, key)
            else:
                yield 403, catalog


class Put(NamedTuple):
    user: int
    service: str
    id: str
    port: int

    def request(self):
        return "PUT", f"/v1/instances/{self.service}/{self.id}", {"ttl": "1h", "port": self.port}

    def outcomes(self, catalog):
        key = self.service, self.id
        if _may_change(self.user, catalog.get(key)):
            yield 200, catalog | {key: Held(self.user, self.port, False, frozenset())}
        else:
            yield 403, catalog


class Delete(NamedTuple):
    user: int
    service: str
    id: str

    def request(self):
        return "DELETE", f"/v1/instances/{self.service}/{self.id}", None

    def outcomes(self, catalog):
        key = self.service, self.id
        if key not in catalog:
            yield 404, catalog
        elif _may_change(self.user, catalog[key]):
            yield 200, _without(catalog, key)
        else:
            yield 403, catalog


def possible_catalogs(catalog, answered):
    """Return the catalogs after each order of these writes, each with its status or None.

    A refused write changes nothing, and so may one without an answer.
    """
    found = set()
    for order in permutations(it for it in answered if it[1] in {200, None}):
        catalogs = {catalog}
        for write, status in order:
            after = {
                it
                for before in catalogs
                for got, it in write.outcomes(before)
                if status in {got, None}
            }
            catalogs = after if status else after | catalogs
        found |= catalogs
    return found
