"""Network attachments of standalone containers.

Standalone containers are discovered by their endpoint options, regardless of what created them. This module
polls the Engine and syncs the attachments with the leader, as decided by `plan.agent.network.attachments`.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import replace

import msgspec

from swarmpy.agent.local_state import LocalState
from swarmpy.agent.network.engine_networks import EngineNetworks
from swarmpy.agent.network.reconciler import NetworkReconciler
from swarmpy.agent.observed import running_sandboxes
from swarmpy.agent.poll_interval import Throttle
from swarmpy.model import codec
from swarmpy.model.commands import AttachContainer, DetachContainer
from swarmpy.model.errors import ClusterError, FailedPrecondition, Internal, Unavailable, error_from_name
from swarmpy.model.objects import StandaloneContainer
from swarmpy.plan.agent.network import attachments as p
from swarmpy.plan.agent.network.endpoints import DNS_OPTION, OPTION_PREFIX, Connection, LocalNetwork
from swarmpy.plan.agent.tasks.container import TASK_LABEL
from swarmpy.ports import (
    AttachRequest,
    Body,
    Engine,
    EngineError,
    ObservedContainer,
    RemoteError,
    TransportError,
)

logger = logging.getLogger(__name__)

POLL_INTERVAL = 10.0
"""Seconds between fallback polls of the Engine, because events can be lost."""
RETRY_INTERVAL = 1.0
"""Seconds before retrying after a failure."""
ATTACH_TIMEOUT = 10.0
"""Seconds to wait for the network tables after the leader grants an attachment."""

CallLeader = Callable[[str, Body], Awaitable[Body]]


class AttachmentManager:
    """Attaches standalone containers to cluster networks and releases stale attachments.

    `call_leader` sends an RPC to the current leader and raises RemoteError or TransportError.
    """

    def __init__(
        self,
        node_id: str,
        engine: Engine,
        state: LocalState,
        networks: EngineNetworks,
        reconciler: NetworkReconciler,
        call_leader: CallLeader,
    ) -> None:
        self._node_id = node_id
        self._engine = engine
        self._networks = networks
        self._state = state
        self._reconciler = reconciler
        self._call_leader = call_leader
        self._missing_since: Mapping[p.AttachmentKey, float] = {}
        self._expected: Counter[str] = Counter()
        self._wake = asyncio.Event()
        self._table_waiters: set[asyncio.Event] = set()
        self._throttle = Throttle(idle_factor=9.0, max_delay=0.25)

    def tables_changed(self) -> None:
        """Handle an update of the network tables."""
        if self._networks.stale:  # poll which networks are in use before pruning any
            self._networks.used = None
        for event in self._table_waiters:
            event.set()
        self.wake_up_if_used()

    def wake_up_if_used(self) -> None:
        """Request a poll, unless the Engine and the tables agree that the node has no standalone container.

        Each poll lists all containers on cluster networks, and every task's start would cause several.
        """
        used = self._networks.used
        registered = p.local_endpoints(self._reconciler.tables, self._node_id)
        if used is None or used or self._missing_since or any(registered):
            self.wake_up()

    def wake_up(self) -> None:
        """Request a poll of the Engine."""
        self._wake.set()

    # ------------------------------------------------------------ API operations

    async def attach(self, request: AttachRequest) -> tuple[StandaloneContainer, Mapping[str, LocalNetwork]]:
        """Attach a container and return it with its networks by ID. Raises ClusterError.

        The attachments are kept without a container until `attach_finished` is called.
        """
        self._expected[request.standalone_id] += 1
        try:
            return await self._attach(request)
        except BaseException:
            self.attach_finished(request.standalone_id)
            raise

    def attach_finished(self, standalone_id: str) -> None:
        """Record that the container of a successful `attach` has been created, or never will be."""
        self._expected[standalone_id] -= 1
        self._expected += Counter()  # drops zero counts
        self.wake_up()

    async def _attach(self, request: AttachRequest) -> tuple[StandaloneContainer, Mapping[str, LocalNetwork]]:
        standalone = await self._request_attach(
            AttachContainer(
                id=request.standalone_id,
                node=self._node_id,
                name=request.name,
                hostname=request.hostname,
                container_id=request.container_id,
                networks=request.networks,
            )
        )
        network_ids = {attachment.network_id for attachment in standalone.networks}
        try:
            async with asyncio.timeout(ATTACH_TIMEOUT):
                await self._wait_for_tables(standalone.id, network_ids)
        except TimeoutError:
            raise Unavailable(
                "timed out waiting for the network to reach this node: its session with the managers "
                "is broken or slow; try again"
            ) from None
        local_networks = {
            key: network for key, network in self._reconciler.local_networks().items() if key in network_ids
        }
        try:
            for network_id, network in sorted(local_networks.items()):
                await self._networks.ensure(Connection(network.name, network_id, {}))
        except EngineError as error:
            raise FailedPrecondition(str(error)) from None
        return standalone, local_networks

    async def detach(self, standalone_id: str, networks: tuple[str, ...] = ()) -> None:
        """Release the attachments to `networks` (full IDs), or all if empty. Raises ClusterError."""
        command = DetachContainer(id=standalone_id, node=self._node_id, networks=networks)
        await self._send_command("node.detach", msgspec.to_builtins(command))

    async def _wait_for_tables(self, standalone_id: str, networks: Collection[str]) -> None:
        """Wait until the table of each of `networks` lists the container."""

        def is_listed(network_id: str) -> bool:
            table = self._reconciler.tables.get(network_id)
            return table is not None and any(endpoint.id == standalone_id for endpoint in table.endpoints)

        event = asyncio.Event()
        self._table_waiters.add(event)
        try:
            while not all(is_listed(key) for key in networks):
                event.clear()
                await event.wait()
        finally:
            self._table_waiters.discard(event)

    async def _request_attach(self, command: AttachContainer) -> StandaloneContainer:
        reply = await self._send_command("node.attach", msgspec.to_builtins(command))
        try:
            standalone: StandaloneContainer = codec.decode_lenient(StandaloneContainer, reply["guest"])
        except (KeyError, ValueError) as error:
            raise Unavailable(f"invalid response from the leader: {error}") from None
        return standalone

    async def _send_command(self, method: str, command: Body) -> Body:
        try:
            return await self._call_leader(method, {"node_id": self._node_id, "command": command})
        except RemoteError as rejected:
            name = "Unavailable" if rejected.code == "NotLeader" else rejected.code
            raise error_from_name(name, rejected.message) from None
        except TransportError as error:
            raise Unavailable(f"no manager is reachable: {error}") from None

    # ------------------------------------------------------------ reconciliation loop

    async def run(self) -> None:
        """Reconcile attachments until cancelled."""
        clock = asyncio.get_running_loop().time
        while True:
            self._wake.clear()
            started = clock()
            delay = await self._reconcile()
            self._throttle.record_run(started, clock())
            with suppress(TimeoutError):
                async with asyncio.timeout(delay):
                    await self._wake.wait()
            if not self._expected:  # throttle, because task containers wake this loop too
                await asyncio.sleep(self._throttle.delay(clock()))

    async def _reconcile(self) -> float:
        """Run one pass and return the delay in seconds before the next."""
        started = asyncio.get_running_loop().time()
        try:
            containers = await self._engine.connected_containers(without=TASK_LABEL)
        except EngineError as error:
            logger.debug("cannot list standalone containers: error=%s", error)
            return RETRY_INTERVAL
        standalones = {
            container.id: standalone
            for container in containers
            if (standalone := _parse_standalone(container)) is not None
        }
        self._record_poll(started, containers, standalones)
        if not self._reconciler.complete:
            return RETRY_INTERVAL
        decision = p.plan(
            asyncio.get_running_loop().time(),
            p.AttachmentState(
                self._node_id,
                self._reconciler.tables,
                tuple(standalones.values()),
                self._missing_since,
                self._unconfirmed(containers).union(self._expected),
            ),
        )
        self._missing_since = decision.missing_since
        ok = True
        try:
            for action in decision.register:
                ok &= await self._register(action.standalone)
            for release in decision.release:
                ok &= await self._release(release)
        except Unavailable as rejection:  # further calls would be as slow, and would delay the next poll
            logger.info("cannot sync attachments with the leader, will retry: error=%s", rejection)
            ok = False
        return min(POLL_INTERVAL if ok else RETRY_INTERVAL, decision.recheck_after or POLL_INTERVAL)

    def _record_poll(
        self,
        started: float,
        containers: list[ObservedContainer],
        standalones: Mapping[str, p.ObservedStandalone],
    ) -> None:
        def sandbox_key(one: ObservedContainer) -> str:
            # The standalone ID may be temporarily unknown, but the container's links are still in use.
            return standalones[one.id].id if one.id in standalones else one.id

        upstreams: dict[str, tuple[str, ...]] = {}
        for container in containers:
            for servers in (opts[DNS_OPTION] for opts in container.options.values() if DNS_OPTION in opts):
                upstreams[sandbox_key(container)] = tuple(filter(None, servers.split(",")))
        state = self._state
        previous = state.standalone_polled_at >= 0, state.standalone_sandboxes, state.standalone_upstreams
        state.standalone_polled_at = started
        state.standalone_sandboxes = running_sandboxes(containers, sandbox_key)
        state.standalone_upstreams = upstreams
        if previous != (True, state.standalone_sandboxes, upstreams):
            self._reconciler.changed()
        self._networks.set_used({name for item in containers for name, _ in item.networks})

    def _unconfirmed(self, containers: list[ObservedContainer]) -> frozenset[str]:
        """Return the IDs of standalone containers that exist but whose endpoint options are not visible."""
        unconfirmed: dict[str, set[str]] = {}
        for container in containers:
            for network in {name for name, _ in container.networks} - container.options.keys():
                unconfirmed.setdefault(network, set()).add(container.name)
        return frozenset(
            endpoint.id
            for table in self._reconciler.tables.values()
            if table.name in unconfirmed
            for endpoint in table.endpoints
            if endpoint.node_id == self._node_id and endpoint.name in unconfirmed[table.name]
        )

    async def _register(self, standalone: p.ObservedStandalone) -> bool:
        """Register the container's attachments with the leader and return success. Raises Unavailable.

        A rejected attachment is disconnected, because its address may have been reassigned.
        """
        command = AttachContainer(
            id=standalone.id,
            node=self._node_id,
            name=standalone.name,
            hostname=standalone.hostname,
            container_id=standalone.container_id,
            networks=tuple(standalone.attachments.values()),
        )
        try:
            await self._request_attach(command)
        except Unavailable:
            raise
        except Internal as error:
            logger.info(
                "cannot register standalone container, will retry: container=%s error=%s",
                standalone.name,
                error,
            )
            return False
        except ClusterError as error:
            if len(standalone.attachments) > 1:  # requests are all-or-nothing: find the rejected one
                per_network = [
                    replace(standalone, attachments={key: one})
                    for key, one in sorted(standalone.attachments.items())
                ]
                return all([await self._register(item) for item in per_network])
            logger.warning(
                "attachment rejected, disconnecting container: container=%s network=%s error=%s",
                standalone.name,
                *standalone.attachments,
                error,
            )
            return await self._disconnect(standalone)
        return True

    async def _disconnect(self, standalone: p.ObservedStandalone) -> bool:
        ok = True
        for network in sorted(standalone.attachments):
            try:
                await self._engine.disconnect(standalone.container_id, network)
            except EngineError as error:
                logger.warning(
                    "cannot disconnect container: container=%s network=%s error=%s",
                    standalone.name,
                    network,
                    error,
                )
                ok = False
        return ok

    async def _release(self, action: p.Release) -> bool:
        """Release attachments and return success. Raises Unavailable."""
        try:
            await self.detach(action.standalone_id, action.networks)
        except Unavailable:
            raise
        except ClusterError as error:
            logger.info("cannot release attachment, will retry: error=%s", error)
            return False
        return True

    async def wipe(self) -> None:
        """Disconnect all standalone containers from cluster networks when the node leaves."""
        try:
            containers = await self._engine.connected_containers(without=TASK_LABEL)
        except EngineError as error:
            logger.warning("cannot list standalone containers to disconnect: error=%s", error)
            return
        for container in containers:
            standalone = _parse_standalone(container)
            if standalone is not None:
                await self._disconnect(standalone)


def _parse_standalone(one: ObservedContainer) -> p.ObservedStandalone | None:
    our_options = {name: opts for name, opts in one.options.items() if OPTION_PREFIX + "task" in opts}
    return p.parse_standalone(one.id, one.name, one.hostname, our_options)
