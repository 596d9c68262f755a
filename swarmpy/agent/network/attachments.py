"""The agent's guests: containers that users of this node put into networks of the cluster.

They are found at the Engine by their endpoints' options, whoever made them. What belongs here: looking,
telling the leader, waiting until this node carries a network. What does not: what is told
(plan/agent/network/attachments.py), the API.
"""

from __future__ import annotations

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
from swarmpy.agent.poll_interval import Throttle
from swarmpy.agent.tasks.observed import running_sandboxes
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
"""Seconds between looks at the Engine when no event came: events may be lost."""
RETRY_INTERVAL = 1.0
"""Seconds before the leader is asked again."""
ATTACH_TIMEOUT = 10.0
"""Seconds until this node knows a network that a container was attached to."""

CallLeader = Callable[[str, Body], Awaitable[Body]]


class AttachmentManager:
    """`call` calls the leader, wherever it is; it raises RefusedError or WireError."""

    def __init__(
        self,
        node_id: str,
        engine: Engine,
        state: LocalState,
        networks: EngineNetworks,
        reconciler: NetworkReconciler,
        call_leader: CallLeader,
    ) -> None:
        self._node_id, self._engine, self._networks = node_id, engine, networks
        self._state, self._reconciler, self._call_leader = state, reconciler, call_leader
        self._missing_since: Mapping[p.AttachmentKey, float] = {}
        self._expected: Counter[str] = Counter()
        self._wake = asyncio.Event()
        self._table_waiters: set[asyncio.Event] = set()
        self._throttle = Throttle(idle_factor=9.0, max_delay=0.25)

    def tables_changed(self) -> None:
        """The leader told of networks."""
        if self._networks.stale:  # before any is removed, look who is there by now
            self._networks.used = None
        for event in self._table_waiters:
            event.set()
        self.wake_up()

    def wake_up(self) -> None:
        """Look at the Engine again, soon."""
        self._wake.set()

    # ------------------------------------------------------------ for the API

    async def attach(self, request: AttachRequest) -> tuple[StandaloneContainer, Mapping[str, LocalNetwork]]:
        """See ports.LocalNode. Raises Refusal."""
        self._expected[request.standalone_id] += 1
        try:
            return await self._attach(request)
        except BaseException:
            self.attach_finished(request.standalone_id)
            raise

    def attach_finished(self, standalone_id: str) -> None:
        """See ports.LocalNode."""
        self._expected[standalone_id] -= 1
        self._expected += Counter()  # without those that are at zero
        self.wake_up()

    async def _attach(self, request: AttachRequest) -> tuple[StandaloneContainer, Mapping[str, LocalNetwork]]:
        standalone = await self._request_attach(
            AttachContainer(
                id=request.standalone_id, node=self._node_id, name=request.name, hostname=request.hostname,
                container_id=request.container_id, networks=request.networks,
            )
        )  # fmt: skip
        network_ids = {attachment.network_id for attachment in standalone.networks}
        try:
            async with asyncio.timeout(ATTACH_TIMEOUT):
                await self._wait_for_tables(standalone.id, network_ids)
        except TimeoutError:
            raise Unavailable(
                "this node was not told of the network in time: its session with the managers is broken or "
                "slow; try again"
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
        """See ports.LocalNode. Raises Refusal."""
        command = DetachContainer(id=standalone_id, node=self._node_id, networks=networks)
        await self._send_command("node.detach", msgspec.to_builtins(command))

    async def _wait_for_tables(self, standalone_id: str, networks: Collection[str]) -> None:
        """Return once the tables of all these networks are here and have the guest."""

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
            raise Unavailable(f"the leader's answer cannot be understood: {error}") from None
        return standalone

    async def _send_command(self, method: str, command: Body) -> Body:
        try:
            return await self._call_leader(method, {"node_id": self._node_id, "command": command})
        except RemoteError as rejected:
            name = "Unavailable" if rejected.code == "NotLeader" else rejected.code
            raise error_from_name(name, rejected.message) from None
        except TransportError as error:
            raise Unavailable(f"no manager answers: {error}") from None

    # ------------------------------------------------------------ the loop

    async def run(self) -> None:
        """Work until cancelled."""
        clock = asyncio.get_running_loop().time
        while True:
            self._wake.clear()
            started = clock()
            delay = await self._reconcile()
            self._throttle.record_run(started, clock())
            with suppress(TimeoutError):
                async with asyncio.timeout(delay):
                    await self._wake.wait()
            if not self._expected:  # tasks' containers wake it, too
                await asyncio.sleep(self._throttle.delay(clock()))

    async def _reconcile(self) -> float:
        """One look; returns after how many seconds to look again."""
        started = asyncio.get_running_loop().time()
        try:
            containers = await self._engine.connected_containers(without=TASK_LABEL)
        except EngineError as error:
            logger.debug("guests cannot be seen: %s", error)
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
        except Unavailable as rejection:  # each further call would take as long, and nobody looks meanwhile
            logger.info("managers are not told of all containers yet: %s", rejection)
            ok = False
        return min(POLL_INTERVAL if ok else RETRY_INTERVAL, decision.recheck_after or POLL_INTERVAL)

    def _record_poll(
        self,
        started: float,
        containers: list[ObservedContainer],
        standalones: Mapping[str, p.ObservedStandalone],
    ) -> None:
        def sandbox_key(one: ObservedContainer) -> str:
            # Whose guest it is may not be known at the moment: its links are in use all the same.
            return standalones[one.id].id if one.id in standalones else one.id

        upstreams: dict[str, tuple[str, ...]] = {}
        for container in containers:
            for servers in (opts[DNS_OPTION] for opts in container.options.values() if DNS_OPTION in opts):
                upstreams[sandbox_key(container)] = tuple(filter(None, servers.split(",")))
        state = self._state
        previous = state.standalone_polled_at >= 0, state.standalone_sandboxes, state.standalone_upstreams
        state.standalone_polled_at = started
        state.standalone_sandboxes, state.standalone_upstreams = (
            running_sandboxes(containers, sandbox_key),
            upstreams,
        )
        if previous != (True, state.standalone_sandboxes, upstreams):
            self._reconciler.changed()
        self._networks.set_used({name for item in containers for name, _ in item.networks})

    def _unconfirmed(self, containers: list[ObservedContainer]) -> frozenset[str]:
        """Guests whose container is there, and does not show at the moment that it has their place."""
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
        """Have the leader know it as it is; where it may not keep its place it is disconnected: another
        container may have its address by now. Raises Unavailable."""
        command = AttachContainer(
            id=standalone.id, node=self._node_id, name=standalone.name, hostname=standalone.hostname,
            container_id=standalone.container_id, networks=tuple(standalone.attachments.values()),
        )  # fmt: skip
        try:
            await self._request_attach(command)
        except Unavailable:
            raise
        except Internal as error:
            logger.info("container %s is not told of yet: %s", standalone.name, error)
            return False
        except ClusterError as error:
            if len(standalone.attachments) > 1:  # all are granted or none: which one is it?
                per_network = [
                    replace(standalone, attachments={key: one})
                    for key, one in sorted(standalone.attachments.items())
                ]
                return all([await self._register(item) for item in per_network])
            logger.warning(
                "container %s loses network %s: %s", standalone.name, *standalone.attachments, error
            )
            return await self._disconnect(standalone)
        return True

    async def _disconnect(self, standalone: p.ObservedStandalone) -> bool:
        ok = True
        for network in sorted(standalone.attachments):
            try:
                await self._engine.disconnect(standalone.container_id, network)
            except EngineError as error:
                logger.warning("container %s cannot leave network %s: %s", standalone.name, network, error)
                ok = False
        return ok

    async def _release(self, action: p.Release) -> bool:
        """Give places up. Raises Unavailable."""
        try:
            await self.detach(action.standalone_id, action.networks)
        except Unavailable:
            raise
        except ClusterError as error:
            logger.info("a place of a container that is gone is not free yet: %s", error)
            return False
        return True

    async def wipe(self) -> None:
        """The node leaves: no container stays in a network of the cluster."""
        try:
            containers = await self._engine.connected_containers(without=TASK_LABEL)
        except EngineError as error:
            logger.warning("containers in the cluster's networks cannot be seen: %s", error)
            return
        for container in containers:
            standalone = _parse_standalone(container)
            if standalone is not None:
                await self._disconnect(standalone)


def _parse_standalone(one: ObservedContainer) -> p.ObservedStandalone | None:
    our_options = {name: opts for name, opts in one.options.items() if OPTION_PREFIX + "task" in opts}
    return p.parse_standalone(one.id, one.name, one.hostname, our_options)
