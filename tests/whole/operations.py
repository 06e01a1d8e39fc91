"""What users do. Each operation is made on a real host, and in the model.

The owners of entries:

    library, lease    the host's application, which holds the entry and renews the lease
    beacon            the same, but only `mark` changes it
    run               a `discoctl run`
    static            `discoctl register` or `discoctl track`
    consul            Consul's API, with a `ttl` check
    file              a service file
"""

import json
import signal

from tests.lab.waiting import until
from tests.whole.model import SERVICES, TOPICS
from tests.whole.world import DISCOCTL, PLACES, SERVICE_FILES

HELD = ("library", "lease")
LEASE = "2m"  # outlasts each fault, although a third of it may have passed before
TAGS = ("blue", "green")
KEYS = ("alice", "bob", "carol")
ENTRIES_MAX = 12  # of a node


class Operations:
    """All choices depend on `luck` and the model alone, so that a seed repeats its steps."""

    def __init__(self, world, model, luck, note):
        self._world, self._model, self._luck, self._note = world, model, luck, note

    def make(self, count):
        """Make so many random operations."""
        for _ in range(count):
            offers = [it for place in PLACES for it in self._offers(place) if it[1]]
            operation, subjects = self._luck.choice(offers)
            subject = self._luck.choice(subjects)
            self._note(f"{operation.__name__.strip('_').replace('_', ' ')}: {subject}")
            operation(subject)

    def _offers(self, place):
        """Return each operation with the entries, or the place, to which it applies now."""

        def instances(*owners):
            return self._model.at(place, SERVICES, owners)

        def metas(*owners):
            return self._model.at(place, TOPICS, owners)

        room = [place] * (len(self._model.at(place)) < ENTRIES_MAX)
        doors = place.node == "a"
        runs = (self._end_run, instances("run"))
        files = [
            (self._write_file, room),
            (self._change_file, instances("file")),
            (self._delete_file, instances("file")),
        ]
        if place in self._world.away:
            # Only the agent could end the leases, and a paused one would not read its files again.
            leases = self._model.at(place, owners=["lease"])
            is_stopped = not self._world[place].has_agent
            return [(self._kill_application, [place] * (not leases)), runs, *files * is_stopped]
        changeable = instances(*HELD, "run", "static")
        return [
            (self._kill_application, [place]),
            runs,
            *files,
            *[(self._register_by_library, room), (self._track_by_library, room)] * 2,
            (self._update_by_handle, instances(*HELD) + metas(*HELD)),
            (self._close_handle, instances(*HELD) + metas(*HELD)),
            (self._register_by_discoctl, room),
            (self._track_by_discoctl, room),
            (self._run, room),
            (self._let_lease_expire, [place]),
            (self._update_by_discoctl, changeable),
            (self._deregister_by_discoctl, instances(*HELD, "static")),
            (self._toggle_maintenance, changeable + instances("consul")),
            (self._replace_by_run, [it for it in instances(*HELD) if not it.maint]),
            (self._retrack_by_another, metas(*HELD, "static")),
            (self._untrack_by_another, metas(*HELD, "static")),
            *[(self._register_by_consul, room * doors)] * 2,
            (self._report_by_consul, instances("consul")),
            (self._deregister_by_consul, instances("consul")),
        ]

    def populate(self):
        """Give each node entries that its application holds."""
        for place in PLACES:
            self._note(f"populate: {place}")
            for _ in range(2):
                self._register_by_library(place)
                self._track_by_library(place)
        self.mark()

    def mark(self):
        """Make a last change on each node, so that no view can agree by standing still."""
        for place in PLACES:
            if beacons := self._model.at(place, owners=["beacon"]):
                self._update_by_handle(beacons[0])
            else:
                self._register(self._model.add(place, "web", "beacon", TAGS[0]))

    def _instance(self, place, owner):
        return self._new(place, self._luck.choice(SERVICES), owner, self._luck.choice(TAGS))

    def _meta(self, place, owner):
        return self._new(place, self._luck.choice(TOPICS), owner, self._luck.choice(KEYS))

    def _new(self, *fields):
        entry = self._model.add(*fields)
        self._note(f"  new: {entry}")
        return entry

    # -- the library -------------------------------------------------------------------------------

    def _register_by_library(self, place):
        self._register(self._instance(place, self._luck.choice(HELD)))

    def _register(self, entry):
        self._world.tell(entry, "register", **_definition(entry), ttl=_ttl(entry))

    def _track_by_library(self, place):
        it = self._meta(place, self._luck.choice(HELD))
        self._world.tell(it, "track", topic=it.name, key=it.label, meta=it.meta, ttl=_ttl(it))

    def _update_by_handle(self, entry):
        self._model.update(entry)
        port = {"port": entry.version} if entry.name in SERVICES else {}
        self._world.tell(entry, "update", meta=entry.meta, **port)

    def _close_handle(self, entry):
        self._model.end(entry)
        self._world.tell(entry, "close")

    def _kill_application(self, place):
        """Its leases would expire at a time that the model does not know, so they are ended."""
        self._world.end(place, "application", signal.SIGKILL)
        self._world.start_application(place)
        for entry in self._model.at(place, owners=[*HELD, "beacon"]):
            self._model.end(entry)
            if entry.owner == "lease" and entry.name in SERVICES:
                self._world.disco[place].deregister(entry.target)
            elif entry.owner == "lease":
                self._world.disco[place].untrack(entry.name, self._ref(entry))

    def _retrack_by_another(self, entry):
        self._model.update(entry)
        self._world.disco[entry.place].retrack(entry.name, self._ref(entry), entry.meta)

    def _ref(self, entry):
        tracked = self._world.disco[entry.place].tracked(entry.name)
        refs = [it.ref for it in tracked if it.meta["id"] == entry.id]
        assert len(refs) == 1, f"the own agent has {len(refs)} metas for {entry}"
        return refs[0]

    # -- discoctl ----------------------------------------------------------------------------------

    def _register_by_discoctl(self, place):
        self._world.discoctl(
            place, "register", *_flags(self._instance(place, "static")), "--static"
        )

    def _track_by_discoctl(self, place):
        it = self._meta(place, "static")
        self._world.discoctl(place, "track", it.name, it.label, *_meta_flags(it), "--static")

    def _let_lease_expire(self, place):
        entry = self._instance(place, "nobody")
        self._model.end(entry)
        self._world.discoctl(place, "register", *_flags(entry), "--ttl", "1s")

    def _update_by_discoctl(self, entry):
        self._model.update(entry)
        changes = ["--port", str(entry.version), "--set", f"v={entry.version}"]
        self._world.discoctl(entry.place, "update", entry.target, *changes)

    def _deregister_by_discoctl(self, entry):
        self._model.end(entry)
        self._world.discoctl(entry.place, "deregister", entry.target)

    def _untrack_by_another(self, entry):
        self._model.end(entry)
        self._world.discoctl(entry.place, "untrack", entry.name, self._ref(entry))

    def _toggle_maintenance(self, entry):
        self._model.set_state(entry, maint=not entry.maint)
        if entry.owner == "consul":
            query = f"{entry.id}?enable={json.dumps(entry.maint)}"
            self._world.put(entry.place.site, f"/v1/agent/service/maintenance/{query}")
        else:
            self._world.discoctl(entry.place, "maint", "on" if entry.maint else "off", entry.target)

    def _run(self, place):
        self._start_run(self._instance(place, "run"))

    def _replace_by_run(self, entry):
        """The application goes on, and does not learn of it."""
        entry.owner = "run"
        self._model.update(entry)
        self._start_run(entry, "--replace")
        if self._luck.random() < 0.5:
            self._note("  and end that run")
            self._end_run(entry)

    def _start_run(self, entry, *flags):
        place = entry.place
        self._world.start(place, entry.id, *DISCOCTL, "run", *_flags(entry), *flags, "--", "cat")

        def is_registered():
            listed = self._world.disco[place].list(entry.name, node=place.node)
            return any(it.port == entry.version for it in listed)

        until(is_registered, f"`run` to register {entry}")

    def _end_run(self, entry):
        self._model.end(entry)
        self._world.end(entry.place, entry.id, self._luck.choice([signal.SIGTERM, signal.SIGKILL]))

    # -- Consul's API ------------------------------------------------------------------------------

    def _register_by_consul(self, place):
        body = _definition(self._instance(place, "consul"))
        body["check"] = {"TTL": "24h", "Status": "passing"}
        self._world.put(place.site, "/v1/agent/service/register", body)

    def _report_by_consul(self, entry):
        self._model.set_state(entry, critical=not entry.critical)
        word = "fail" if entry.critical else "pass"
        self._world.put(entry.place.site, f"/v1/agent/check/{word}/service:{entry.id}")

    def _deregister_by_consul(self, entry):
        self._model.end(entry)
        self._world.put(entry.place.site, f"/v1/agent/service/deregister/{entry.id}")

    # -- service files -----------------------------------------------------------------------------

    def _write_file(self, place):
        self._save(self._instance(place, "file"))

    def _change_file(self, entry):
        self._model.update(entry)
        self._save(entry)

    def _delete_file(self, entry):
        self._model.end(entry)
        self._file(entry).unlink()
        self._reload(entry.place)

    def _save(self, entry):
        fields = _definition(entry)
        lines = [f"meta.{key} = {json.dumps(value)}" for key, value in fields.pop("meta").items()]
        lines += [f"{key} = {json.dumps(value)}" for key, value in fields.items()]
        self._file(entry).write_text("\n".join(["[[service]]", *lines]))
        self._reload(entry.place)

    def _file(self, entry):
        return self._world.path(entry.place, f"{SERVICE_FILES}/{entry.id}.toml")

    def _reload(self, place):
        if place not in self._world.away:  # else its next start reads the files
            self._world.discoctl(place, "reload")


def _definition(entry):
    """Return the fields that the library, Consul's API and service files have in common."""
    where = {"address": entry.address, "port": entry.version}
    return {"name": entry.name, "id": entry.id, **where, "tags": [entry.label], "meta": entry.meta}


def _ttl(entry):
    return LEASE if entry.owner == "lease" else None


def _flags(entry):
    where = ["--address", entry.address, "--port", str(entry.version)]
    return [entry.name, "--id", entry.id, *where, "--tag", entry.label, *_meta_flags(entry)]


def _meta_flags(entry):
    return [f"--meta={key}={value}" for key, value in entry.meta.items()]
