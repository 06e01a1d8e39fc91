"""The requests that make, change and end registrations."""

from collections.abc import Callable, Sequence
from contextlib import nullcontext, suppress
from dataclasses import replace
from functools import partial
from time import monotonic
from typing import Any

from discoagent.client import calls
from discoagent.client._async.connection import AsyncConnectionPool
from discoagent.client._async.keeper import AsyncKeeper, uncancelled
from discoagent.client.registration.attempt import answered
from discoagent.client.registration.drafts import amend, draft_or_error
from discoagent.client.registration.held import ENDS, HeldRegistration, key_of
from discoagent.client.registration.meta_ids import with_meta_id
from discoagent.client.registration.succession import claim_late, endangered, supersede
from discoagent.client.session import Call, CallOutcome
from discoagent.client.specs import LifetimeSpec, MetaSpec, call_or_error
from discoagent.errors import AgentUnavailable, DiscoError, NoInstance, TimeoutExpired
from discoagent.model.rows import Row


def _has_meta_id(spec: LifetimeSpec) -> bool:
    return isinstance(spec, MetaSpec) and spec.id is not None


class AsyncRegistrationRequests:
    """The requests of one client that make, change and end registrations.

    `keeper` maintains those that the client holds, for example after a restart of the agent.
    """

    def __init__(self, pool: AsyncConnectionPool) -> None:
        self.keeper = AsyncKeeper(pool)
        self._pool = pool

    @uncancelled
    async def register(
        self, specs: Sequence[LifetimeSpec], *, hold: bool
    ) -> list[HeldRegistration | DiscoError]:
        """Register these; return each, or its error, in the same order."""
        self._pool.check()
        with self.keeper.standing_by() if hold or not self._pool.require else nullcontext():
            if not self._pool.require:
                return await self._register_or_draft(specs, hold=hold)
            results, broken = await self._register(specs, hold=hold)
        if broken is not None and results and results[0] is broken:
            raise broken
        return results

    async def _register_or_draft(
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
            made, broken = await self._register(list(direct.values()), hold=hold)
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

    async def _register(
        self, specs: Sequence[LifetimeSpec], *, hold: bool
    ) -> tuple[list[HeldRegistration | DiscoError], DiscoError | None]:
        """Return each registration or its error, and the error of those without an answer.

        A caller that gives the id of a meta must leave it as a draft if it gets no answer.
        """
        drafted = any(map(_has_meta_id, specs))
        specs = [with_meta_id(it) for it in specs]
        timeout = self._pool.timeout
        with ENDS.observe() as ends:
            async with self._pool.connection() as connection:
                asked = monotonic()
                incarnation = (await connection.greeting(timeout)).incarnation
                read = partial(answered, specs, incarnation, asked, hold=hold)
                end_late = partial(
                    self._end_late, connection.real_path, specs, read, drafted=drafted
                )
                late = end_late if self._pool.require else None  # else it is left as a draft
                outcomes, broken = await connection.exchange(
                    map(call_or_error, specs), timeout, late
                )
            results = [it.error or read(place, it) for place, it in enumerate(outcomes)]
            made = [it for it in results if isinstance(it, HeldRegistration)]
            supersede(connection.real_path, made)
        if ends and (raced := endangered(made, ends.copy())):
            await self.keeper.wait_for_calls(raced)
            for former in raced:  # also those that timed out or were interrupted
                ENDS.finish(former)
            failed = await self._repeat(list(dict.fromkeys(raced.values())))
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

    async def _repeat(self, made: Sequence[HeldRegistration]) -> dict[object, DiscoError]:
        """Register again what a late deregistration may have removed; return the failures."""
        timeout = self._pool.timeout
        requests = (it.spec.restore_call(it.row, lapsed=True) for it in made)
        try:
            async with self._pool.connection() as connection:
                asked = monotonic()
                incarnation = (await connection.greeting(timeout)).incarnation
                outcomes, _ = await connection.exchange(requests, timeout)
        except DiscoError as error:
            return dict.fromkeys(made, error)
        failed: dict[object, DiscoError] = {}
        for held, outcome in zip(made, outcomes, strict=True):
            if outcome.error is None:
                held.row, held.incarnation, held.renewed = outcome.value, incarnation, asked
            else:
                failed[held] = outcome.error
        return failed

    async def change(self, held: HeldRegistration, call: Call[Row]) -> None:
        """Change a registration for its handle."""
        self._pool.check()
        held.check()
        await self._change(held, call)

    @uncancelled
    async def _change(self, held: HeldRegistration, call: Call[Row]) -> None:
        async with self.keeper.calling_for(held):
            held.check()  # it may have been closed or refused while this call waited
            if not held.made:
                amend(held, call)
                return
            try:
                await self._ask_change(held, call)
            except NoInstance as error:
                if held.spec.is_exclusive and not held.closing:
                    held.ended = error
                    self.keeper.release(held)
                raise

    async def _ask_change(self, held: HeldRegistration, call: Call[Row]) -> None:
        timeout = self._pool.timeout
        async with self._pool.connection() as connection:
            incarnation = (await connection.greeting(timeout)).incarnation
            if held.incarnation != incarnation:  # a restarted agent must know it first
                held.row = (await connection.ask(held.restore_call(), timeout)).result()
                held.incarnation, held.lapsed = incarnation, False
            asked = monotonic()
            row = (await connection.ask(held.as_owner(call), timeout)).result()
            held.change(call, row, asked)

    async def drain(self, held: HeldRegistration) -> None:
        """Drain an instance that has been made, unless it has been replaced."""
        await self._ask_as_owner(held.as_owner(calls.drain(held.name)))

    async def _ask_as_owner(self, call: Call[Any]) -> None:
        timeout = self._pool.timeout
        async with self._pool.connection() as connection:
            if call.if_offered:
                await connection.greeting(timeout)  # tells whether the agent knows `owner`
            (await connection.ask(call, timeout)).result()

    async def end(self, held: HeldRegistration, cause: str | None = None) -> None:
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
            await self._end(held, cause)

    @uncancelled
    async def _end(self, held: HeldRegistration, cause: str | None) -> None:
        later = False
        try:
            async with self.keeper.calling_for(held):
                if held.begin_end():
                    with suppress(NoInstance):
                        await self._ask_as_owner(held.end_call(cause))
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

    @uncancelled
    async def change_by_name(self, call: Call[Row]) -> Row:
        """Change a registration by its name, and update it if this client holds it."""
        asked = monotonic()
        row = await self._pool.ask(call)
        held = self.keeper.find(key_of(row))
        if held is not None:
            held.change(call, row, asked)
        return row

    @uncancelled
    async def end_by_name(self, call: Call[Row], instance: str | None = None) -> Row:
        """End a registration by its name.

        If the agent is away, and this client holds the `instance` of that name, it is ended when
        the agent is back.
        """
        try:
            row = await self._pool.ask(call)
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
