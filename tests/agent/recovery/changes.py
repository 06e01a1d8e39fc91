"""Random changes of an agent's state by its local API, above all those that cause no event."""

import contextlib

from discoagent.errors import Conflict, NoInstance
from discoagent.model.instance import Body
from tests.agent.local_world import a_process, end

IDS = ("1", "2", "3")
OF_FILE = "of-file"  # the id of the instance in a service file
WORDS = ("pass", "pass", "warn", "fail")


class Clients:
    """The applications and the operator of one host. `note` gets a line for each request."""

    def __init__(self, agent, rng, note):
        self._agent, self._rng, self._note = agent, rng, note
        self._registered = {}  # by id: the arguments of the last registration, and its answer
        self._tracked = {}  # the same for presence metas
        self._processes = contextlib.ExitStack()
        self._child = None  # owns some instances

    def close(self):
        self._processes.close()

    def change(self):
        """Make one random change."""
        weights = {
            self._register: 5,
            self._repeat_registration: 6,
            self._renew: 2,
            self._update: 4,
            self._report: 2,
            self._change_check: 1,
            self._deregister: 1,
            self._maint: 2,
            self._maint_and_end: 1,
            self._end_absent_maint: 0.5,
            self._drain: 2,
            self._reload: 1,
            self._track: 1,
            self._repeat_track: 1,
            self._retrack: 1,
            self._untrack: 0.5,
            self._change_node: 3,
            self._change_traffic: 2,
            self.end_process: 0.5,
        }
        self._rng.choices(list(weights), list(weights.values()))[0]()

    def restore(self):
        """Repeat the held registrations, as the library does after a restart of the agent."""
        for instance in self._held():
            arguments, body = self._registered[instance]
            last_answer = {"ref": body.ref, "registered_ms": body.registered_ms}
            self._ask("register", **arguments | last_answer | {"updated_ms": body.updated_ms})

    def _held(self):
        """Return the ids that a client would restore: of leases and of running processes."""
        lifetimes = {key: arguments["lifetime"] for key, (arguments, _) in self._registered.items()}
        return [key for key, it in lifetimes.items() if it == ["process"] or it[0] == "lease"]

    def end_process(self):
        """End the child process, and return its pid; None if there is none."""
        child, self._child = self._child, None
        if child is None:
            return None
        self._note(f"{self._agent.node}: the child process ends")
        end(child)
        return child.pid

    def _ask(self, operation, **arguments):
        """Return the result; None if a random request does not fit the state."""
        self._note(f"{self._agent.node}: {operation} {arguments}")
        try:
            return self._agent.ask(operation, **arguments)
        except (Conflict, NoInstance) as error:
            self._note(f"  refused: {error}")
            return None

    def _own(self):
        """Return the bodies of the node's instances by id."""
        entries = self._agent.incarnation.registry._entries.services()
        return {it.id: Body.unpack(it.body) for it in entries}

    def _ask_for_instance(self, operation, fits=lambda _: True, **arguments):
        found = sorted(key for key, body in self._own().items() if fits(body))
        if OF_FILE in found and operation not in ("ttl", "maint", "drain"):
            found.remove(OF_FILE)  # a start applies the file again, which undoes other changes
        if found:
            self._ask(operation, id=f"web/{self._rng.choice(found)}", **arguments)

    def _lifetime(self):
        lease = ["lease", self._rng.choice((8_000, 60_000))]
        return self._rng.choice((["static"], ["process"], lease, lease))

    def _child_lifetime(self):
        self._child = self._child or self._processes.enter_context(a_process())
        return ["process", self._child.pid]

    def _check(self, check_id):
        """Return a check. Its header and its query are stored, but not replicated."""
        choice = self._rng.choice
        if check_id == "ttl":
            ttl_ms = choice((6_000, 60_000, 61_000, 600_000))
            return {"kind": "ttl", "id": check_id, "interval_ms": ttl_ms}
        header = [["Token", choice("xy")]]
        url = "http://127.0.0.1:1/"
        return {"kind": "http", "id": check_id, "target": f"{url}?a", "header": header, "rise": 2}

    # -- instances

    def _register(self):
        choice = self._rng.choice
        checks = [self._check(it) for it in ("ttl", "http") if self._rng.random() < 0.4]
        if checks and self._rng.random() < 0.4:
            checks[0] |= {"initial": "critical", "deregister_after_ms": 20_000}
        lifetime = self._lifetime()
        if self._rng.random() < 0.15:
            lifetime = self._child_lifetime()
        self._send_registration(
            {
                "service": "web",
                "id": choice(IDS),
                "port": choice((80, 81)),
                "address": choice((None, "127.0.0.1")),  # the node's own, but it would not follow
                "lifetime": lifetime,
                "checks": checks,
                "replace": True,
            }
        )

    def _repeat_registration(self):
        if held := self._held():
            arguments, _ = self._registered[self._rng.choice(held)]
            self._send_registration(arguments | {"replace": True})

    def _send_registration(self, arguments):
        if answer := self._ask("register", **arguments):
            body = Body.unpack(answer["row"][5])
            self._registered[arguments["id"]] = arguments | {"replace": False}, body

    def _renew(self):
        self._ask_for_instance("renew", lambda body: body.lifetime.kind == "lease")

    def _update(self):
        changes = ({"set": {"n": str(self._rng.randrange(100))}}, {"address": "127.0.0.1"})
        self._ask_for_instance("update", **self._rng.choices(changes, (3, 1))[0])

    def _report(self):
        self._ask_for_instance("ttl", _has_check("ttl"), word=self._rng.choice(WORDS), note="note")

    def _change_check(self):
        check_id = self._rng.choice(("ttl", "http"))
        if self._rng.random() < 0.7:
            self._ask_for_instance("add-check", check=self._check(check_id))
        else:
            self._ask_for_instance("remove-check", _has_check(check_id), check=check_id)

    def _deregister(self):
        self._ask_for_instance("deregister")

    def _maintenance(self):
        if self._rng.random() < 0.3:
            return {"on": False}
        return {"on": True, "reason": "work", "for_ms": self._rng.choice((None, 9_000, 90_000))}

    def _maint(self):
        self._ask_for_instance("maint", **self._maintenance())

    def _change_traffic(self):
        choice = self._rng.choice
        action = choice(("pause", "resume", "weight", "unweight"))
        arguments = {"action": action, "service": "web", "node": choice((None, self._agent.node))}
        if action in ("pause", "weight"):
            arguments |= {
                "for_ms": choice((None, 9_000, 90_000)),
                "force": True,
                "in_advance": True,
            }
        weight = choice((2, 3)) if action == "weight" else None
        self._ask("change-traffic", **arguments, weight=weight, wait_ms=0)

    def _maint_and_end(self):
        """Leave an id in maintenance without an instance, as when its application exits."""
        name = self._rng.choice(IDS)
        lifetime = self._child_lifetime()
        if self._ask("register", service="web", id=name, lifetime=lifetime, replace=True):
            self._registered.pop(name, None)
            self._ask("maint", id=f"web/{name}", **self._maintenance())
            self._ask("deregister", id=f"web/{name}")

    def _end_absent_maint(self):
        if absent := sorted(self._agent.incarnation.registry.maintenance.absent()):
            self._ask("maint", id=f"web/{self._rng.choice(absent)[2]}", on=False)

    def _drain(self):
        self._ask_for_instance("drain", on=self._rng.random() < 0.8)

    def _reload(self):
        path, port = self._agent.services_dir / "web.toml", self._rng.choice((80, 81, None))
        if port is None:
            path.unlink(missing_ok=True)
        else:
            service = f'name = "web"\nid = "{OF_FILE}"\nport = {port}\n'
            path.write_text(f'[[service]]\n{service}check = [{{ id = "ttl", ttl = "30s" }}]\n')
        assert not self._ask("reload")["problems"]

    # -- presence

    def _track(self):
        arguments = {"topic": "room", "key": self._rng.choice(IDS), "lifetime": self._lifetime()}
        row = self._ask("track", **arguments)["row"]
        self._tracked[row[1]] = arguments

    def _ask_for_meta(self, operation, arguments_of):
        if self._tracked:
            meta_id = self._rng.choice(list(self._tracked))
            self._ask(operation, **arguments_of(self._tracked[meta_id]) | {"id": meta_id})

    def _repeat_track(self):
        self._ask_for_meta("track", lambda arguments: arguments)

    def _retrack(self):
        meta = self._rng.choice(({}, {"n": 1}))  # the same one only renews a lease
        self._ask_for_meta("retrack", lambda _: {"topic": "room", "meta": meta})

    def _untrack(self):
        self._ask_for_meta("untrack", lambda _: {"topic": "room"})

    # -- the node

    def _change_node(self):
        check_id = self._rng.choice(("ttl", "http"))
        present = {it["id"] for it in self._agent.ask("node-checks")["checks"]}
        draw = self._rng.random()
        if draw < 0.3:
            self._maint_of_node()
        elif check_id not in present or draw < 0.45:
            self._ask("add-node-check", check=self._check(check_id))
        elif check_id == "ttl" and draw < 0.9:
            self._ask("node-ttl", word=self._rng.choice(WORDS))
        else:
            self._ask("remove-node-check", check=check_id)

    def _maint_of_node(self):
        """It leaves that of each id alone, and its end also ends the drains."""

        def maintained():
            table = self._agent.incarnation.registry.local_state.maintained
            return {name: it.mode for name, it in table.items()}

        before, request = maintained(), self._maintenance()
        self._ask("maint", **request)
        assert maintained() == before
        modes = {it.mode.state for it in self._own().values() if it.mode}
        assert request["on"] or "draining" not in modes


def _has_check(check_id):
    return lambda body: any(it.get("id") == check_id for it in body.checks)
