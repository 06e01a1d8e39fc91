"""The steps that the tests of turns share."""

import itertools

from discoagent.agent.host import credentials

_boots = itertools.count()


def attempt(site, node, **arguments):
    return site[node].ask("take-turn", **arguments)["waiting"]


def take(site, node, settle_ms=0, **arguments):
    assert attempt(site, node, settle_ms=settle_ms, **arguments) == []


def turns(site, on="ops"):
    return [it[1] for it in site.rules(on) if it[0] == "turn"]


def end_maintenance(site, node):
    site[node].ask("maint", on=False)


def boot(site, node, monkeypatch):
    boot_id = f"boot {next(_boots)}"
    monkeypatch.setattr(credentials, "boot_id", lambda: boot_id)
    site[node].start()
