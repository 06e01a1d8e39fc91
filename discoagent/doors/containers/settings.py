"""The instances that the settings of a container ask for. Pure.

The author of an image chooses its labels and variables, so they are not trusted. An instance with
an invalid setting is left out: without its check or its tags it could get the wrong clients.
"""

import re
from collections.abc import Mapping
from typing import NamedTuple

from discoagent import endpoints
from discoagent.api import check_rules, rules
from discoagent.consul.names import OWN_KEYS
from discoagent.doors.containers.container import PREFIX, Binding, Container
from discoagent.errors import InvalidRequest, shorten
from discoagent.model import duration
from discoagent.model.check import Check

META = "META_"
NO = frozenset({"", "0", "false", "no", "off"})

_for_a_port = re.compile(r"([1-9][0-9]{0,8})_(.+)", re.DOTALL).fullmatch
_is_path = re.compile(r"/(?!/)(?!.*://)[!-~]*").fullmatch  # no host can be read into it


class Wanted(NamedTuple):
    """An instance of a container. Without an `address` it has the agent's."""

    service: str
    id: str
    address: str | None
    port: int | None
    tags: tuple[str, ...]
    meta: Mapping[str, str]
    check: Check | None


class Setting(NamedTuple):
    """A value, and the whole name of its label or variable."""

    value: str
    name: str


Settings = Mapping[str, Setting]  # by name without prefix and port


def instances(container: Container) -> tuple[list[Wanted], list[str]]:
    """Return the instances of a container, and a sentence for each invalid setting."""
    general, by_port = _grouped(container.settings)
    named = [port for port, own in by_port.items() if "NAME" in own and own["NAME"].value]
    published = _published(container, named)
    found = []
    problems = [
        f"{PREFIX}{port}_NAME: port {port} is not published"
        for port in named
        if port not in published and not _is_ignored({**general, **by_port[port]})
    ]
    for binding in published.values() or [None]:
        own = by_port.get(binding.inner, {}) if binding else {}
        settings = {**general, **own}
        name = settings.get("NAME")
        if name is None or not name.value or _is_ignored(settings):
            continue
        if binding and len(published) > 1 and "NAME" not in own:
            name = name._replace(value=f"{name.value}-{binding.inner}")
        if binding and binding.protocol != "tcp" and "CHECK_HTTP" not in own:
            settings.pop("CHECK_HTTP", None)
        try:
            found.append(_instance(container.name, name, binding, settings))
        except InvalidRequest as error:
            problems.append(error.message)
    return found, list(dict.fromkeys(problems))


def _grouped(given: Mapping[str, str]) -> tuple[Settings, Mapping[int, Settings]]:
    """Return the settings for all ports, and those for single ones."""
    general: dict[str, Setting] = {}
    by_port: dict[int, dict[str, Setting]] = {}
    for key, value in given.items():
        name = PREFIX + key
        setting = Setting(value, name if name.isprintable() and len(name) < 60 else shorten(name))
        if found := _for_a_port(key):
            by_port.setdefault(int(found[1]), {})[found[2]] = setting
        else:
            general[key] = setting
    return general, by_port


def _is_ignored(settings: Settings) -> bool:
    return "IGNORE" in settings and settings["IGNORE"].value.lower() not in NO


def _published(container: Container, named: list[int]) -> dict[int, Binding]:
    """Return one binding for each inner port: that which most clients can use."""
    if container.host_network:
        return {port: Binding(port, "tcp", "", port) for port in sorted(named)}
    best: dict[int, Binding] = {}
    for it in sorted(container.bindings, key=_rank):
        best.setdefault(it.inner, it)
    return best


def _rank(it: Binding) -> tuple[object, ...]:
    is_local = bool(it.address) and endpoints.is_loopback(it.address)
    return it.inner, it.protocol != "tcp", is_local, ":" in it.address, it.address, it.port


def _instance(container: str, name: Setting, binding: Binding | None, settings: Settings) -> Wanted:
    """Raises InvalidRequest, which names the setting."""
    is_bound = (
        binding is not None and binding.address and not endpoints.is_wildcard(binding.address)
    )
    tags = settings.get("TAGS", Setting("", ""))
    return Wanted(
        service=rules.name(*name),
        id=rules.name(f"{container}-{binding.inner}" if binding else container, "the id"),
        address=binding.address if binding and is_bound else None,
        port=rules.port(binding.port if binding else None, name.name),
        tags=rules.tags([it.strip() for it in tags.value.split(",") if it.strip()], tags.name),
        meta=_meta(settings),
        check=_check(settings, binding),
    )


def _meta(settings: Settings) -> dict[str, str]:
    meta: dict[str, str] = {}
    for name, setting in settings.items():
        if name.startswith(META):
            key = name.removeprefix(META).lower()
            if key in OWN_KEYS:
                raise InvalidRequest(f"{setting.name}: the key {key} is reserved")
            meta |= rules.meta({key: setting.value}, setting.name)
    rules.count_meta(meta, f"{PREFIX}{META}KEY")
    return meta


def _check(settings: Settings, binding: Binding | None) -> Check | None:
    path, interval = settings.get("CHECK_HTTP"), settings.get("CHECK_INTERVAL")
    if path is None or not path.value:
        return None
    if binding is None or binding.protocol != "tcp":
        raise InvalidRequest(f"{path.name}: needs a published TCP port")
    if not _is_path(path.value):
        check_rules.refuse_discreetly(path.name, "a path such as /health", path.value)
    check = check_rules.read_one(Check.http(path.value, same_origin=True).packed(), path.name)
    if interval is None or not interval.value:
        return check
    try:
        interval_ms = duration.milliseconds(interval.value)
    except ValueError as error:
        raise InvalidRequest(f"{interval.name}: {error}") from None
    return check_rules.read_one(check._replace(interval_ms=interval_ms).packed(), interval.name)
