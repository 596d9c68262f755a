"""ports.Control on any manager: reads proved by the leader, writes carried to the leader, retried safely.

A caller sees no difference between leader and follower. Every command carries a request id, so a retry after
a lost answer or a change of leader applies once; only when time runs out after a write may have been accepted
is the outcome reported as unknown. What does not belong here: HTTP (api/), admission (plan/).
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Any, TypeVar

import msgspec
from msgspec.structs import replace

from swarmpy import __version__
from swarmpy.manager.diagnostics import NetDoctor
from swarmpy.manager.leader_client import Leader
from swarmpy.manager.logs import LogBroker
from swarmpy.manager.membership.roles import UNSEATED
from swarmpy.manager.store import Store, Watcher
from swarmpy.manager.writer import Writer
from swarmpy.model import codec
from swarmpy.model.commands import AnyCommand, Result, decode_command
from swarmpy.model.diagnostics import Held
from swarmpy.model.errors import Ambiguous, Refusal, Unavailable, refusal_from
from swarmpy.model.ids import fresh, node_of
from swarmpy.plan.explain import explain
from swarmpy.ports import (
    Body,
    Entropy,
    Examination,
    Log,
    LogError,
    LogQuery,
    LogRole,
    ManagersView,
    Peer,
    RefusedError,
    TaskLogFrame,
    WireError,
)
from swarmpy.state.snapshot import Snapshot

T = TypeVar("T")

PATIENCE = 10.0
"""Seconds for which a call looks for a leader before it gives up."""
DEADLINE = 20.0
"""Seconds after which any call is answered, whatever machine has gone silent (Swarm: 20 s too)."""
PAUSE = 0.05
"""Seconds between two looks for a leader while nothing else wakes the caller."""

NO_LEADER = (
    "The swarm does not have a leader. It's possible that too few managers are online. "
    "Make sure more than half of the managers are online."
)


class ManagerControl:
    """See the file's charter."""

    def __init__(
        self,
        log: Log,
        store: Store,
        writer: Writer,
        leader: Leader,
        entropy: Entropy,
        broker: LogBroker,
        doctor: NetDoctor,
    ) -> None:
        self._log, self._store, self._writer = log, store, writer
        self._leader, self._entropy, self._broker, self._doctor = leader, entropy, broker, doctor

    # ------------------------------------------------------------ ports.Control

    async def world(self) -> Snapshot:
        """A linearizable read."""
        return (await self.world_and_managers())[0]

    async def submit(self, command: AnyCommand) -> Result:
        """Have the leader commit the command; returns once this manager has applied it."""
        if not command.request_id:
            command = replace(command, request_id=fresh(self._entropy.token))
        tried = False

        async def attempt() -> Result:
            nonlocal tried
            try:
                if self._log.status().role is LogRole.LEADER:
                    return await self._writer.submit(command)
                body = {"command": codec.encode(command)}
                reply = await self._leader.call("control.submit", body, timeout=PATIENCE)
                return codec.decode(Result, bytes(reply["result"]))
            except (WireError, Ambiguous, asyncio.CancelledError):
                tried = True
                raise
            except RefusedError as refused:
                tried |= refused.code == Ambiguous.__name__
                raise

        try:
            async with asyncio.timeout(DEADLINE):
                result = await self._try(attempt)
        except Ambiguous:
            raise
        except (Unavailable, TimeoutError) as error:
            if tried:
                raise Ambiguous(
                    "the outcome is unknown: the leader was lost while it carried the request out; "
                    "look at the object before trying again"
                ) from None
            if isinstance(error, Unavailable):
                raise
            raise Unavailable(f"{NO_LEADER} (no answer within {DEADLINE:g} s)") from None
        # It is carried out: a manager that is cut off from now on must not report a failure. What it shows
        # next is proved anew by the leader in any case.
        with suppress(Unavailable):
            await self._applied(result.index)
        return result

    async def managers(self) -> ManagersView:
        """Leader and reachability, as the leader sees them."""
        return (await self.world_and_managers())[1]

    async def world_and_managers(self) -> tuple[Snapshot, ManagersView]:
        """Both, asked at once."""
        return await self._try(self._read)  # which ends within DEADLINE by itself

    async def changed(self, since: int, *, timeout: float = 30.0) -> Snapshot:
        """This manager's world once its version is above `since`."""
        return await self._store.changed(since, timeout=timeout)

    def watch(self, watcher: Watcher) -> Callable[[], None]:
        """Call `watcher` at each step of this manager's world."""
        return self._store.watch(watcher)

    def logs(self, tasks: tuple[str, ...], query: LogQuery) -> AsyncIterator[TaskLogFrame]:
        """Merged output of tasks."""
        return self._broker.read(tasks, query)

    def explain(self, world: Snapshot, reference: str) -> Mapping[str, Any]:
        """Why tasks run where they run or do not."""
        result: Mapping[str, Any] = msgspec.to_builtins(explain(world, reference))
        return result

    async def examine(self, networks: tuple[str, ...]) -> Examination:
        """Have the nodes look at their networks."""
        return await self._doctor.examine(self.world, networks)

    async def told(self, network_id: str) -> Mapping[str, Held]:
        """How far each node follows a network."""
        return await self._doctor.told(network_id)

    # ------------------------------------------------------------ served to other managers

    async def serve_submit(self, _peer: Peer, body: Body) -> Body:
        """`control.submit`: a follower passes a command on."""
        try:
            command = decode_command(bytes(body["command"]))
            result = await self._writer.submit(command)
        except (KeyError, TypeError, codec.CodecError) as error:
            raise RefusedError(
                "InvalidArgument",
                f"the leader runs swarmpy {__version__}, which does not know this request: upgrade it first "
                f"({error})",
            ) from None
        return {"result": codec.encode(result)}

    # ------------------------------------------------------------ one attempt

    def _unseated(self) -> bool:
        return self._log.status().role is LogRole.REMOVED

    async def _read(self) -> tuple[Snapshot, ManagersView]:
        try:
            latest = await self._log.latest()
        except LogError:
            raise Unavailable(NO_LEADER) from None
        await self._applied(latest.index)
        reachable = frozenset(node_of(seat) for seat in latest.reachable)
        return self._store.world, ManagersView(node_of(latest.leader), reachable)

    async def _applied(self, index: int) -> None:
        try:
            await self._log.wait_applied(index)
        except LogError:
            raise Unavailable("this manager lags behind the leader; try again or ask another one") from None

    async def _try(self, attempt: Callable[[], Awaitable[T]]) -> T:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + PATIENCE
        while True:
            try:
                return await attempt()
            except RefusedError as refused:
                refusal = _refusal(refused)
            except WireError as error:
                refusal = Unavailable(f"{NO_LEADER} ({error})")
            except Unavailable as error:
                refusal = error
            if not isinstance(refusal, Unavailable):
                raise refusal
            hopeless = self._log.failure or self._log.hindrance or (UNSEATED if self._unseated() else None)
            if hopeless is not None:  # who asks hears why at once: it needs hands, not patience
                raise Unavailable(hopeless)
            if loop.time() > deadline:
                raise refusal
            await self._look_again()

    async def _look_again(self) -> None:
        """Wait until the log's view changes, but not long."""
        try:
            async with asyncio.timeout(PAUSE):
                await self._log.wait_status(self._log.status())
        except TimeoutError:
            return
        except LogError:  # this manager's log stopped; it may run again soon
            await asyncio.sleep(PAUSE)


def _refusal(refused: RefusedError) -> Refusal:
    """What another manager's refusal means here: one that leads no more is only asked too late."""
    if refused.code == "NotLeader":
        return Unavailable(NO_LEADER)
    return refusal_from(refused.code, refused.message)
