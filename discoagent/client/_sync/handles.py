# Made from _async/handles.py by tests/tools/unasync.py.
"""The registrations of an application, and the requests that make, change and end them."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import nullcontext, suppress
from dataclasses import replace
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Any

from discoagent.client import calls
from discoagent.client._sync.connection import Closing, ConnectionPool
from discoagent.client._sync.keeper import Keeper
from discoagent.client.calls import CheckReport
from discoagent.client.drafts import amend, draft_or_error
from discoagent.client.meta_ids import with_meta_id
from discoagent.client.registrations import (
    ENDS,
    HeldRegistration,
    answered,
    claim_late,
    endangered,
    key_of,
    supersede,
)
from discoagent.client.session import Call, CallOutcome
from discoagent.client.specs import LifetimeSpec, MetaSpec, call_or_error
from discoagent.errors import AgentUnavailable, DiscoError, NoInstance, TimeoutExpired
from discoagent.model.instance import Instance, Json
from discoagent.model.presence import Tracked
from discoagent.model.rows import ID, NAME, Row

if TYPE_CHECKING:
    from discoagent.model.check import Check
    from discoagent.model.results import SeenResult


def _has_meta_id(spec: LifetimeSpec) -> bool:
    return isinstance(spec, MetaSpec) and spec.id is not None


class RegistrationRequests:
    """The requests of one client that make, change and end registrations.

    `keeper` maintains those that the client holds, for example after a restart of the agent.
    """

    def __init__(self, pool: ConnectionPool) -> None:
        self.keeper = Keeper(pool)
        self._pool = pool

    def register(
        self, specs: Sequence[LifetimeSpec], *, hold: bool
    ) -> list[HeldRegistration | DiscoError]:
        """Register these; return each, or its error, in the same order."""
        self._pool.check()
        with self.keeper.standing_by() if hold or not self._pool.require else nullcontext():
            if not self._pool.require:
                return self._register_or_draft(specs, hold=hold)
            results, broken = self._register(specs, hold=hold)
        if broken is not None and results and results[0] is broken:
            raise broken
        return results

    def _register_or_draft(
        self, specs: Sequence[LifetimeSpec], *, hold: bool
    ) -> list[HeldRegistration | DiscoError]:
        """Register these; those that get no answer are left to the keeper as drafts."""
        # A draft validates at once, but costs a presence server a tenth of a join. So a meta whose
        # caller has chosen its id gets one only if the agent does not answer.
        early = [None if _has_meta_id(it) else draft_or_error(it, hold=hold) for it in specs]
        # A draft of the same id would overwrite it later, so such a one goes the same way.
        direct = {
            index: specs[index] if it is None else it.spec
            for index, it in enumerate(early)
            if it is None
            or (isinstance(it, HeldRegistration) and not self.keeper.has_draft(it.key))
        }
        sent = set()
        with suppress(AgentUnavailable, TimeoutExpired):
            made, broken = self._register(list(direct.values()), hold=hold)
            for index, result in zip(direct, made, strict=True):
                sent.add(index)
                if not (result is broken and isinstance(broken, AgentUnavailable | TimeoutExpired)):
                    early[index] = result
        results = [it or draft_or_error(specs[index], hold=hold) for index, it in enumerate(early)]
        drafts = []
        for index, result in enumerate(results):
            if isinstance(result, HeldRegistration) and not result.made:
                result.sent = index in sent
                drafts.append(result)
        if drafts:
            self.keeper.hold(drafts)
        return results

    def _register(
        self, specs: Sequence[LifetimeSpec], *, hold: bool
    ) -> tuple[list[HeldRegistration | DiscoError], DiscoError | None]:
        """Return each registration or its error, and the error of those without an answer.

        A caller that gives the id of a meta must leave it as a draft if it gets no answer.
        """
        drafted = any(map(_has_meta_id, specs))
        specs = [with_meta_id(it) for it in specs]
        timeout = self._pool.timeout
        with ENDS.observe() as ends:
            with self._pool.connection() as connection:
                asked = monotonic()
                incarnation = connection.greeting(timeout).incarnation
                read = partial(answered, specs, incarnation, asked, hold=hold)
                end_late = partial(
                    self._end_late, connection.real_path, specs, read, drafted=drafted
                )
                late = end_late if self._pool.require else None  # else it is left as a draft
                outcomes, broken = connection.exchange(map(call_or_error, specs), timeout, late)
            results = [it.error or read(place, it) for place, it in enumerate(outcomes)]
            made = [it for it in results if isinstance(it, HeldRegistration)]
            supersede(connection.real_path, made)
        if ends and (raced := endangered(made, ends.copy())):
            self.keeper.wait_for_calls(raced)
            for former in raced:  # also those that timed out or were interrupted
                ENDS.finish(former)
            failed = self._repeat(list(dict.fromkeys(raced.values())))
            for held in made:
                if isinstance(failed.get(held), AgentUnavailable | TimeoutExpired) and late:
                    self.keeper.abandon(held)  # the agent may still have it
            made = [it for it in made if it not in failed]
            results = [failed.get(it, it) for it in results]
        if hold and made:
            self.keeper.hold(made)
        return results, broken

    def _end_late(
        self,
        path: str,
        specs: Sequence[LifetimeSpec],
        read: Callable[[int, CallOutcome], HeldRegistration],
        place: int,
        outcome: CallOutcome,
        *,
        drafted: bool,
    ) -> None:
        """End what the agent has registered without an answer in time: it has no handle."""
        if drafted and not self._pool.closed:  # a call that `close` interrupts leaves no draft
            return
        if outcome.error is None:
            if claim_late(path, held := read(place, outcome), monotonic()):
                self.keeper.end_late(held)
        elif isinstance(outcome.error, AgentUnavailable):
            self._end_unanswered(specs[place])

    def _end_unanswered(self, spec: LifetimeSpec) -> None:
        """Remove a meta that a crashed agent may have stored, and the next one would restore.

        An instance stays: only the answer tells whether it was there before.
        """
        if isinstance(spec, MetaSpec) and self._pool.ours:
            held = draft_or_error(replace(spec, meta={}), hold=True)
            if isinstance(held, HeldRegistration):
                held.made, held.renewed = True, monotonic()  # its id suffices to end it
                self.keeper.end_late(held)

    def _repeat(self, made: Sequence[HeldRegistration]) -> dict[object, DiscoError]:
        """Register again what a late deregistration may have removed; return the failures."""
        timeout = self._pool.timeout
        requests = (it.spec.restore_call(it.row, lapsed=True) for it in made)
        try:
            with self._pool.connection() as connection:
                asked = monotonic()
                incarnation = connection.greeting(timeout).incarnation
                outcomes, _ = connection.exchange(requests, timeout)
        except DiscoError as error:
            return dict.fromkeys(made, error)
        failed: dict[object, DiscoError] = {}
        for held, outcome in zip(made, outcomes, strict=True):
            if outcome.error is None:
                held.row, held.incarnation, held.renewed = outcome.value, incarnation, asked
            else:
                failed[held] = outcome.error
        return failed

    def change(self, held: HeldRegistration, call: Call[Row]) -> None:
        """Change a registration for its handle."""
        self._pool.check()
        held.check()
        self._change(held, call)

    def _change(self, held: HeldRegistration, call: Call[Row]) -> None:
        with self.keeper.calling_for(held):
            held.check()  # it may have been closed or refused while this call waited
            if not held.made:
                amend(held, call)
                return
            try:
                self._ask_change(held, call)
            except NoInstance as error:
                if held.spec.is_exclusive and not held.closing:
                    held.ended = error
                    self.keeper.release(held)
                raise

    def _ask_change(self, held: HeldRegistration, call: Call[Row]) -> None:
        timeout = self._pool.timeout
        with self._pool.connection() as connection:
            incarnation = connection.greeting(timeout).incarnation
            if held.incarnation != incarnation:  # a restarted agent must know it first
                held.row = connection.ask(held.restore_call(), timeout).result()
                held.incarnation, held.lapsed = incarnation, False
            asked = monotonic()
            row = connection.ask(held.as_owner(call), timeout).result()
            held.change(call, row, asked)

    def drain(self, held: HeldRegistration) -> None:
        """Drain an instance that has been made, unless it has been replaced."""
        self._ask_as_owner(held.as_owner(calls.drain(held.name)))

    def _ask_as_owner(self, call: Call[Any]) -> None:
        timeout = self._pool.timeout
        with self._pool.connection() as connection:
            if call.if_offered:
                connection.greeting(timeout)  # tells whether the agent knows `owner`
            connection.ask(call, timeout).result()

    def end(self, held: HeldRegistration, cause: str | None = None) -> None:
        """End a registration for its handle: now, or when the agent is back."""
        if held.closing or self._pool.closed or not self._pool.ours:
            return
        if held.over:
            self.keeper.release(held)  # its successor may be of another client
            return
        self._pool.check()
        if not held.made:
            self.keeper.end_later(held)
        if held.made and not held.closing:  # the keeper may have made it just now
            self._end(held, cause)

    def _end(self, held: HeldRegistration, cause: str | None) -> None:
        later = False
        try:
            with self.keeper.calling_for(held):
                if held.begin_end():
                    with suppress(NoInstance):
                        self._ask_as_owner(held.end_call(cause))
                held.closing = True  # before a waiting change gets its turn
        except (AgentUnavailable, TimeoutExpired):
            if later := self.keeper.end_later(held):
                return
            raise
        except BaseException as error:
            if not isinstance(error, DiscoError):  # an interrupt counts as a timeout
                later = self.keeper.end_later(held)
            raise
        finally:
            if not later:
                ENDS.finish(held)
        self.keeper.drop(held)

    def change_by_name(self, call: Call[Row]) -> Row:
        """Change a registration by its name, and update it if this client holds it."""
        asked = monotonic()
        row = self._pool.ask(call)
        held = self.keeper.find(key_of(row))
        if held is not None:
            held.change(call, row, asked)
        return row

    def end_by_name(self, call: Call[Row], instance: str | None = None) -> Row:
        """End a registration by its name.

        If the agent is away, and this client holds the `instance` of that name, it is ended when
        the agent is back.
        """
        try:
            row = self._pool.ask(call)
        except (AgentUnavailable, TimeoutExpired):
            held = None if instance is None else self.keeper.instance(instance)
            if held is not None:
                held.deregistered = True
                self.keeper.end_later(held)
            raise
        held = self.keeper.find(key_of(row))
        if held is not None:
            self.keeper.drop(held)
        return row


class Registration(Closing):
    """An instance that this process has registered.

    If a process registers the same id several times, the last registration owns the instance:
    `close` of an earlier one has no effect. At the end of `with` it is closed.

    If the instance is bound to a process and not `shared`, the handle never changes that of another
    owner who has taken the id over. Its calls then raise NoInstance, and `close` has no effect.

    `seen`: the result of `register(wait_seen=...)`, as `wait_seen` returns it.
    """

    __slots__ = ("_held", "_read", "_requests", "seen")

    def __init__(self, requests: RegistrationRequests, held: HeldRegistration) -> None:
        self.seen: SeenResult | None = None
        self._requests = requests
        self._held = held
        self._read: tuple[Row, Instance] | None = None

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name}>"

    @property
    def name(self) -> str:
        """`SERVICE/INSTANCE@NODE`; without the node while it waits for the agent."""
        return self._held.newest().name

    @property
    def instance(self) -> Instance:
        """The instance as the agent last confirmed it; AgentUnavailable if none has."""
        return self._instance(self._held.newest().confirmed_row())

    def _instance(self, row: Row) -> Instance:
        if self._read is None or self._read[0] is not row:
            self._read = (row, Instance.from_row(row))
        return self._read[1]

    @property
    def lost(self) -> DiscoError | None:
        """The reason why the instance is gone although it was not closed, or None.

        For example NoInstance if another process deregistered or replaced it, or Conflict if
        another process took the id while the agent was away. The client learns that from the next
        call of this handle, from the renewal of a lease, or after a restart of the agent.
        """
        return self._held.current().ended

    def update(
        self,
        *,
        port: int | None = None,
        address: str | None = None,
        tags: str | Iterable[str] | None = None,
        tag: str | Iterable[str] = (),
        untag: str | Iterable[str] = (),
        meta: Mapping[str, str] | None = None,
        set: Mapping[str, str] | None = None,  # noqa: A002 - the contract's word
        unset: str | Iterable[str] = (),
        check: "Check | Iterable[Check] | None" = None,
        weight: int | None = None,
    ) -> Instance:
        """Change the instance; what is not given stays as it is.

        Args:
            port: the new port.
            address: the new host name or IP address.
            tags: the new tags, in place of all present ones.
            tag: one or more tags to add.
            untag: one or more tags to remove.
            meta: the new meta, in place of the present one.
            set: values of the meta to add or replace.
            unset: one or more keys of the meta to remove.
            check: the new health checks, in place of all present ones; [] removes them.
            weight: the new `passing` weight, from 1 to 65,535.

        Returns: the instance afterwards. While it waits for the agent, that is what will be
            registered: its state is `pending` and its `node` is empty.

        Raises:
            InvalidRequest: a value breaks its rule; `field` names it, and nothing was changed.
            NoInstance: it has ended.
            AgentUnavailable, TimeoutExpired: the agent cannot be asked.

        Example:
            web.update(tag="v2", set={"zone": "b"})
        """
        call = calls.update(
            self.name,
            port=port,
            address=address,
            tags=tags,
            tag=tag,
            untag=untag,
            meta=meta,
            set=set,
            unset=unset,
            check=check,
            weight=weight,
        )
        self._requests.change(self._held.current(), call)
        return self._instance(self._held.current().row)

    def renew(self) -> Instance:
        """Renew the lease. With `hold`, that is also done in the background.

        Returns: the instance afterwards.

        Raises:
            InvalidRequest: it has no lease.
            NoInstance: it has ended.
            AgentUnavailable, TimeoutExpired: the agent cannot be asked.

        Example:
            job = disco.register("job", ttl="10m", hold=False)
            job.renew()
        """
        self._requests.change(self._held.current(), calls.renew(self.name))
        return self.instance

    def ttl(self, word: CheckReport, note: str = "", *, check: str | None = None) -> Instance:
        """Report the result of the instance's `ttl` check.

        Args:
            word: "pass", "warn" or "fail".
            note: a text that `get` shows with the check.
            check: the id of the check, if the instance has several `ttl` checks.

        Returns: the instance afterwards.

        Raises:
            InvalidRequest: it has no `ttl` check, or the word is invalid.
            NoInstance: it has ended.
            AgentUnavailable, TimeoutExpired: the agent cannot be asked.

        Example:
            backup = disco.register("backup", check=Check.ttl("1h"))
            backup.ttl("pass", "12 GB in 3 minutes")
        """
        self._requests.change(self._held.current(), calls.ttl(self.name, word, note, check))
        return self.instance

    def close(self) -> None:
        """Deregister the instance.

        This has no effect if it has ended, or if a later registration owns it. If the agent is
        away, the client deregisters a held instance when the agent is back. A `shared` instance
        stays: this process only stops renewing and restoring it.

        Raises:
            AgentUnavailable, TimeoutExpired: only with `hold=False`; the client does not retry.

        Example:
            web = disco.register("web", port=8080)
            web.close()
        """
        self._requests.end(self._held.of_handle())


class Track(Closing):
    """A meta that this process tracks. At the end of `with` it is closed."""

    __slots__ = ("_held", "_read", "_requests")

    def __init__(self, requests: RegistrationRequests, held: HeldRegistration) -> None:
        self._requests = requests
        self._held = held
        self._read: tuple[Row, Tracked] | None = None

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._held.name}>"

    @property
    def tracked(self) -> Tracked:
        """The meta with its key and topic, as the agent last confirmed them.

        Raises AgentUnavailable while it waits for the agent, as `ref` does.
        """
        return self._tracked(self._held.confirmed_row())

    def _tracked(self, row: Row) -> Tracked:
        if self._read is None or self._read[0] is not row:
            self._read = (row, Tracked.from_row(row))
        return self._read[1]

    @property
    def ref(self) -> str:
        """The meta's ref, which changes with each update."""
        return self.tracked.ref

    @property
    def meta(self) -> Json:
        """The meta as `presence` shows it, with its ref once an agent has confirmed it."""
        if not self._held.made:
            return dict(self._tracked(self._held.row).meta)
        return self.tracked.shown

    @property
    def lost(self) -> DiscoError | None:
        """The reason why the meta is gone although it was not closed, or None."""
        return self._held.ended

    def update(self, meta: Mapping[str, Any]) -> Json:
        """Replace the meta; the same meta again is no change.

        Args:
            meta: a JSON object of at most 4 KiB, without the key `ref`, except for the ref that
                `meta` has added.

        Returns: the meta with its new ref.

        Raises:
            InvalidRequest: `meta` breaks this rule; nothing was changed.
            NoInstance: it has ended.
            AgentUnavailable, TimeoutExpired: the agent cannot be asked.

        Example:
            alice = disco.track("room:1", "alice", {"device": "tv"})
            alice.update({**alice.meta, "away": True})
        """
        self._requests.change(self._held, self._retrack(meta))
        return self.meta

    def renew(self) -> Json:
        """Renew the lease. With `hold`, that is also done in the background.

        Returns: the meta with its ref.

        Raises:
            InvalidRequest: it has no lease.
            NoInstance: it has ended.
            AgentUnavailable, TimeoutExpired: the agent cannot be asked.

        Example:
            alice = disco.track("room:1", "alice", ttl="30s", hold=False)
            alice.renew()
        """
        self._requests.change(self._held, self._retrack())
        return self.meta

    def _retrack(self, meta: Mapping[str, Any] | None = None) -> Call[Row]:
        row = self._held.row
        return calls.retrack(row[NAME], row[ID], meta)

    def close(self) -> None:
        """Remove the meta.

        This has no effect if it has ended. If the agent is away, the client removes a held meta
        when the agent is back.

        Raises:
            AgentUnavailable, TimeoutExpired: only with `hold=False`; the client does not retry.

        Example:
            alice = disco.track("room:1", "alice")
            alice.close()
        """
        self._requests.end(self._held)
