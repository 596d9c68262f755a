"""`ControlPlane` for any manager: linearizable reads, and writes forwarded to the leader.

Leaders and followers behave the same to callers. Every command carries a request ID, so a retry after a lost
response or a leader change is applied once. The outcome is reported as unknown only if the request times out
after a write may have been accepted.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, suppress
from typing import Any

import msgspec
from msgspec.structs import replace

from swarmpy import __version__
from swarmpy.manager.diagnostics import NetworkDiagnostics
from swarmpy.manager.leader_client import LeaderClient
from swarmpy.manager.logs import LogBroker
from swarmpy.manager.membership.roles import NOT_RAFT_MEMBER
from swarmpy.manager.store import Store, Watcher
from swarmpy.manager.streams import StreamBroker
from swarmpy.manager.traffic import TrafficMeter
from swarmpy.manager.usage import UsageCollector
from swarmpy.manager.writer import Writer
from swarmpy.model import codec, decoding
from swarmpy.model.audit import Caller
from swarmpy.model.commands import AnyCommand, Result, decode_command
from swarmpy.model.errors import Ambiguous, ClusterError, Unavailable, error_from_name
from swarmpy.model.ids import node_id_of, random_id
from swarmpy.model.network.diagnostics import NetworkSyncStatus
from swarmpy.model.objects import Node, Task
from swarmpy.model.streams.traffic import Traffic
from swarmpy.model.streams.usage import Usage
from swarmpy.plan.diagnostics.explain import explain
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
    Stream,
    TaskLogFrame,
    TransportError,
)
from swarmpy.ports.audit import current_caller
from swarmpy.ports.cluster import unused_read
from swarmpy.state.cluster_state import ClusterState

LEADER_WAIT_TIMEOUT = 10.0
"""Seconds that a call waits for a leader before it fails."""
REQUEST_TIMEOUT = 20.0
"""Overall deadline of a call in seconds, even if a node is unresponsive. Swarm also uses 20 s."""
LEADER_POLL_INTERVAL = 0.05
"""Maximum seconds between checks for a leader."""

NO_LEADER = (
    "The swarm does not have a leader. It's possible that too few managers are online. "
    "Make sure more than half of the managers are online."
)


class ManagerControl:
    """Serves reads and writes on a manager, retrying across leader changes."""

    def __init__(
        self,
        log: ReplicatedLog,
        store: Store,
        writer: Writer,
        leader: LeaderClient,
        entropy: Entropy,
        broker: LogBroker,
        diagnostics: NetworkDiagnostics,
        streams: StreamBroker,
    ) -> None:
        self._log = log
        self._store = store
        self._writer = writer
        self._streams = streams
        self._leader = leader
        self._entropy = entropy
        self._broker = broker
        self._diagnostics = diagnostics
        self._usage = UsageCollector(self.open_stream)
        self._traffic = TrafficMeter(self.open_stream)

    # ------------------------------------------------------------ ControlPlane

    async def read_state(self) -> ClusterState:
        """Return the cluster state from a linearizable read."""
        return (await self.read_state_and_managers())[0]

    async def submit(self, command: AnyCommand) -> Result:
        """Commit the command through the leader and wait until this manager has applied it."""
        if not command.request_id:
            command = replace(command, request_id=random_id(self._entropy.token))
        maybe_applied = False
        caller = current_caller.get()

        async def attempt() -> Result:
            nonlocal maybe_applied
            try:
                if self._log.status().role is RaftRole.LEADER:
                    return await self._writer.submit(command, caller)
                body = {"command": codec.encode(command), "caller": msgspec.to_builtins(caller)}
                reply = await self._leader.call("control.submit", body, timeout=LEADER_WAIT_TIMEOUT)
                return codec.decode(Result, bytes(reply["result"]))
            except TransportError, Ambiguous, asyncio.CancelledError:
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
                    "the outcome is unknown: the leader was lost while processing the request, or is "
                    "overloaded; inspect the object before trying again"
                ) from None
            if isinstance(error, Unavailable):
                raise
            raise Unavailable(f"{NO_LEADER} (no response within {REQUEST_TIMEOUT:g} s)") from None
        # The command is committed, so a partition from here on must not be reported as a failure. The next
        # read is linearizable in any case.
        with suppress(Unavailable):
            await self._wait_applied(result.index)
        return result

    async def managers(self) -> ManagersView:
        """Return the leader and the reachable managers, as seen by the leader."""
        return (await self.read_state_and_managers())[1]

    async def read_state_and_managers(self) -> tuple[ClusterState, ManagersView]:
        """Return the cluster state and the managers' status from one linearizable read."""
        if reads := unused_read.get():
            return reads.pop()
        return await self._with_retries(self._linearizable_read)  # bounded by REQUEST_TIMEOUT already

    async def wait_changed(self, since: int, *, timeout: float = 30.0) -> ClusterState:
        """Return the local cluster state once its version exceeds `since`, or after `timeout`."""
        return await self._store.wait_changed(since, timeout=timeout)

    def watch(self, watcher: Watcher) -> Callable[[], None]:
        """Call `watcher` on every change to the local cluster state."""
        return self._store.watch(watcher)

    def logs(self, tasks: tuple[str, ...], query: LogQuery) -> AsyncIterator[list[TaskLogFrame]]:
        """Stream the merged logs of `tasks`, in batches."""
        return self._broker.read(tasks, query)

    def open_stream(self, node: Node, kind: str, params: Body) -> AbstractAsyncContextManager[Stream]:
        """Open a stream to a handler on the node's agent."""
        return self._streams.open(node, kind, params)

    async def usage(self, state: ClusterState, tasks: Iterable[Task]) -> Usage:
        """Sample the resource usage of `tasks` on their nodes."""
        return await self._usage.collect(state, tasks)

    async def traffic(self, state: ClusterState) -> Traffic:
        """Return the recent requests through routes, on all nodes."""
        return await self._traffic.recent(state)

    def explain(self, state: ClusterState, reference: str, now: int = 0) -> Mapping[str, Any]:
        """Explain why tasks are placed where they are, or why they are not running."""
        result: Mapping[str, Any] = msgspec.to_builtins(explain(state, reference, now, self._writer.rules))
        return result

    async def diagnose(self, networks: tuple[str, ...]) -> Diagnosis:
        """Run network diagnostics on the nodes."""
        return await self._diagnostics.diagnose(self.read_state, networks)

    async def applied_versions(self, version: int) -> Mapping[str, int]:
        """Return the version of the cluster state that each connected node has applied."""
        return await self._diagnostics.applied_versions(version)

    async def network_sync_status(self, network_id: str) -> Mapping[str, NetworkSyncStatus]:
        """Return each node's sync status for a network."""
        return await self._diagnostics.sync_status(network_id)

    # ------------------------------------------------------------ RPCs for other managers

    async def serve_submit(self, _peer: Peer, body: Body) -> Body:
        """Serve `control.submit`: commit a command forwarded by a follower."""
        try:
            command = decode_command(bytes(body["command"]))
            caller = decoding.convert(body.get("caller"), Caller | None)
            result = await self._writer.submit(command, caller)
        except (KeyError, TypeError, codec.CodecError, msgspec.ValidationError) as error:
            raise RemoteError(
                "InvalidArgument",
                f"the leader runs swarmpy {__version__}, which does not support this request: upgrade "
                f"the leader first ({error})",
            ) from None
        return {"result": codec.encode(result)}

    # ------------------------------------------------------------ reads and retries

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
            raise Unavailable(
                "this manager lags behind the leader; try again or use another manager"
            ) from None

    async def _with_retries[T](self, attempt: Callable[[], Awaitable[T]]) -> T:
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
            if fatal_reason is not None:  # needs operator action, so retrying cannot help
                raise Unavailable(fatal_reason)
            if loop.time() > deadline:
                raise failure
            await self._wait_status_change()

    async def _wait_status_change(self) -> None:
        """Wait up to LEADER_POLL_INTERVAL for the Raft status to change."""
        try:
            async with asyncio.timeout(LEADER_POLL_INTERVAL):
                await self._log.wait_status(self._log.status())
        except TimeoutError:
            return
        except RaftError:  # the local Raft log stopped and may restart soon
            await asyncio.sleep(LEADER_POLL_INTERVAL)


def _from_remote_error(remote_error: RemoteError) -> ClusterError:
    """Convert another manager's error to a ClusterError. NotLeader becomes the retryable Unavailable."""
    if remote_error.code == "NotLeader":
        return Unavailable(NO_LEADER)
    return error_from_name(remote_error.code, remote_error.message)
