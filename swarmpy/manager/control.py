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
from swarmpy.manager.diagnostics import NetworkDiagnostics
from swarmpy.manager.leader_client import LeaderClient
from swarmpy.manager.logs import LogBroker
from swarmpy.manager.membership.roles import NOT_RAFT_MEMBER
from swarmpy.manager.store import Store, Watcher
from swarmpy.manager.writer import Writer
from swarmpy.model import codec
from swarmpy.model.commands import AnyCommand, Result, decode_command
from swarmpy.model.diagnostics import NetworkSyncStatus
from swarmpy.model.errors import Ambiguous, ClusterError, Unavailable, error_from_name
from swarmpy.model.ids import node_id_of, random_id
from swarmpy.plan.explain import explain
from swarmpy.ports import (
    Body,
    Diagnosis,
    Entropy,
    LogQuery,
    ManagersView,
    Peer,
    RaftError,
    RaftRole,
    RemoteError,
    ReplicatedLog,
    TaskLogFrame,
    TransportError,
)
from swarmpy.state.snapshot import ClusterState

T = TypeVar("T")

LEADER_WAIT_TIMEOUT = 10.0
"""Seconds for which a call looks for a leader before it gives up."""
REQUEST_TIMEOUT = 20.0
"""Seconds after which any call is answered, whatever machine has gone silent (Swarm: 20 s too)."""
LEADER_POLL_INTERVAL = 0.05
"""Seconds between two looks for a leader while nothing else wakes the caller."""

NO_LEADER = (
    "The swarm does not have a leader. It's possible that too few managers are online. "
    "Make sure more than half of the managers are online."
)


class ManagerControl:
    """See the file's charter."""

    def __init__(
        self,
        log: ReplicatedLog,
        store: Store,
        writer: Writer,
        leader: LeaderClient,
        entropy: Entropy,
        broker: LogBroker,
        diagnostics: NetworkDiagnostics,
    ) -> None:
        self._log, self._store, self._writer = log, store, writer
        self._leader, self._entropy, self._broker, self._diagnostics = leader, entropy, broker, diagnostics

    # ------------------------------------------------------------ ports.Control

    async def read_state(self) -> ClusterState:
        """A linearizable read."""
        return (await self.read_state_and_managers())[0]

    async def submit(self, command: AnyCommand) -> Result:
        """Have the leader commit the command; returns once this manager has applied it."""
        if not command.request_id:
            command = replace(command, request_id=random_id(self._entropy.token))
        maybe_applied = False

        async def attempt() -> Result:
            nonlocal maybe_applied
            try:
                if self._log.status().role is RaftRole.LEADER:
                    return await self._writer.submit(command)
                body = {"command": codec.encode(command)}
                reply = await self._leader.call("control.submit", body, timeout=LEADER_WAIT_TIMEOUT)
                return codec.decode(Result, bytes(reply["result"]))
            except (TransportError, Ambiguous, asyncio.CancelledError):
                maybe_applied = True
                raise
            except RemoteError as remote_error:
                maybe_applied |= remote_error.code == Ambiguous.__name__
                raise

        try:
            async with asyncio.timeout(REQUEST_TIMEOUT):
                result = await self._with_retries(attempt)
        except Ambiguous:
            raise
        except (Unavailable, TimeoutError) as error:
            if maybe_applied:
                raise Ambiguous(
                    "the outcome is unknown: the leader was lost while it carried the request out; "
                    "look at the object before trying again"
                ) from None
            if isinstance(error, Unavailable):
                raise
            raise Unavailable(f"{NO_LEADER} (no answer within {REQUEST_TIMEOUT:g} s)") from None
        # It is carried out: a manager that is cut off from now on must not report a failure. What it shows
        # next is proved anew by the leader in any case.
        with suppress(Unavailable):
            await self._wait_applied(result.index)
        return result

    async def managers(self) -> ManagersView:
        """Leader and reachability, as the leader sees them."""
        return (await self.read_state_and_managers())[1]

    async def read_state_and_managers(self) -> tuple[ClusterState, ManagersView]:
        """Both, asked at once."""
        return await self._with_retries(self._linearizable_read)  # which ends within DEADLINE by itself

    async def wait_changed(self, since: int, *, timeout: float = 30.0) -> ClusterState:
        """This manager's world once its version is above `since`."""
        return await self._store.wait_changed(since, timeout=timeout)

    def watch(self, watcher: Watcher) -> Callable[[], None]:
        """Call `watcher` at each step of this manager's world."""
        return self._store.watch(watcher)

    def logs(self, tasks: tuple[str, ...], query: LogQuery) -> AsyncIterator[TaskLogFrame]:
        """Merged output of tasks."""
        return self._broker.read(tasks, query)

    def explain(self, state: ClusterState, reference: str) -> Mapping[str, Any]:
        """Why tasks run where they run or do not."""
        result: Mapping[str, Any] = msgspec.to_builtins(explain(state, reference))
        return result

    async def diagnose(self, networks: tuple[str, ...]) -> Diagnosis:
        """Have the nodes look at their networks."""
        return await self._diagnostics.diagnose(self.read_state, networks)

    async def network_sync_status(self, network_id: str) -> Mapping[str, NetworkSyncStatus]:
        """How far each node follows a network."""
        return await self._diagnostics.sync_status(network_id)

    # ------------------------------------------------------------ served to other managers

    async def serve_submit(self, _peer: Peer, body: Body) -> Body:
        """`control.submit`: a follower passes a command on."""
        try:
            command = decode_command(bytes(body["command"]))
            result = await self._writer.submit(command)
        except (KeyError, TypeError, codec.CodecError) as error:
            raise RemoteError(
                "InvalidArgument",
                f"the leader runs swarmpy {__version__}, which does not know this request: upgrade it first "
                f"({error})",
            ) from None
        return {"result": codec.encode(result)}

    # ------------------------------------------------------------ one attempt

    def _is_removed(self) -> bool:
        return self._log.status().role is RaftRole.REMOVED

    async def _linearizable_read(self) -> tuple[ClusterState, ManagersView]:
        try:
            read_index = await self._log.leader_read_index()
        except RaftError:
            raise Unavailable(NO_LEADER) from None
        await self._wait_applied(read_index.index)
        reachable = frozenset(node_id_of(member_id) for member_id in read_index.reachable)
        return self._store.state, ManagersView(node_id_of(read_index.leader), reachable)

    async def _wait_applied(self, index: int) -> None:
        try:
            await self._log.wait_applied(index)
        except RaftError:
            raise Unavailable("this manager lags behind the leader; try again or ask another one") from None

    async def _with_retries(self, attempt: Callable[[], Awaitable[T]]) -> T:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + LEADER_WAIT_TIMEOUT
        while True:
            try:
                return await attempt()
            except RemoteError as remote_error:
                failure = _from_remote_error(remote_error)
            except TransportError as error:
                failure = Unavailable(f"{NO_LEADER} ({error})")
            except Unavailable as error:
                failure = error
            if not isinstance(failure, Unavailable):
                raise failure
            fatal_reason = (
                self._log.failure
                or self._log.catch_up_error
                or (NOT_RAFT_MEMBER if self._is_removed() else None)
            )
            if fatal_reason is not None:  # who asks hears why at once: it needs hands, not patience
                raise Unavailable(fatal_reason)
            if loop.time() > deadline:
                raise failure
            await self._wait_status_change()

    async def _wait_status_change(self) -> None:
        """Wait until the log's view changes, but not long."""
        try:
            async with asyncio.timeout(LEADER_POLL_INTERVAL):
                await self._log.wait_status(self._log.status())
        except TimeoutError:
            return
        except RaftError:  # this manager's log stopped; it may run again soon
            await asyncio.sleep(LEADER_POLL_INTERVAL)


def _from_remote_error(remote_error: RemoteError) -> ClusterError:
    """What another manager's refusal means here: one that leads no more is only asked too late."""
    if remote_error.code == "NotLeader":
        return Unavailable(NO_LEADER)
    return error_from_name(remote_error.code, remote_error.message)
