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
from swarmpy.agent.network.reconciler import FabricWorker
from swarmpy.agent.poll_interval import Pace
from swarmpy.agent.tasks.observed import sandboxes
from swarmpy.model import codec
from swarmpy.model.commands import AttachContainer, DetachContainer
from swarmpy.model.errors import FailedPrecondition, Internal, Refusal, Unavailable, refusal_from
from swarmpy.model.objects import Guest
from swarmpy.plan.agent.network import attachments as p
from swarmpy.plan.agent.network.endpoints import OPTION, SERVERS, Connection, LocalNetwork
from swarmpy.plan.agent.tasks.container import TASK_LABEL
from swarmpy.ports import AttachRequest, Body, ContainerSeen, Engine, EngineError, RefusedError, WireError

logger = logging.getLogger(__name__)

LOOK_ROUND = 10.0
"""Seconds between looks at the Engine when no event came: events may be lost."""
RETRY = 1.0
"""Seconds before the leader is asked again."""
PATIENCE = 10.0
"""Seconds until this node knows a network that a container was attached to."""

CallLeader = Callable[[str, Body], Awaitable[Body]]


class GuestKeeper:
    """`call` calls the leader, wherever it is; it raises RefusedError or WireError."""

    def __init__(
        self,
        node_id: str,
        engine: Engine,
        state: LocalState,
        networks: EngineNetworks,
        fabric: FabricWorker,
        call: CallLeader,
    ) -> None:
        self._node_id, self._engine, self._networks = node_id, engine, networks
        self._state, self._fabric, self._call = state, fabric, call
        self._missing: Mapping[p.Pair, float] = {}
        self._expected: Counter[str] = Counter()
        self._wake = asyncio.Event()
        self._waiting: set[asyncio.Event] = set()
        self._pace = Pace(rest=9.0, longest=0.25)

    def tables_changed(self) -> None:
        """The leader told of networks."""
        if self._networks.stale:  # before any is removed, look who is there by now
            self._networks.used = None
        for event in self._waiting:
            event.set()
        self.look()

    def look(self) -> None:
        """Look at the Engine again, soon."""
        self._wake.set()

    # ------------------------------------------------------------ for the API

    async def attach(self, request: AttachRequest) -> tuple[Guest, Mapping[str, LocalNetwork]]:
        """See ports.LocalNode. Raises Refusal."""
        self._expected[request.guest_id] += 1
        try:
            return await self._attach(request)
        except BaseException:
            self.arrived(request.guest_id)
            raise

    def arrived(self, guest_id: str) -> None:
        """See ports.LocalNode."""
        self._expected[guest_id] -= 1
        self._expected += Counter()  # without those that are at zero
        self.look()

    async def _attach(self, request: AttachRequest) -> tuple[Guest, Mapping[str, LocalNetwork]]:
        guest = await self._ask(
            AttachContainer(
                id=request.guest_id, node=self._node_id, name=request.name, hostname=request.hostname,
                container_id=request.container_id, networks=request.networks,
            )
        )  # fmt: skip
        wanted = {place.network_id for place in guest.networks}
        try:
            async with asyncio.timeout(PATIENCE):
                await self._carried(guest.id, wanted)
        except TimeoutError:
            raise Unavailable(
                "this node was not told of the network in time: its session with the managers is broken or "
                "slow; try again"
            ) from None
        local_networks = {
            key: network for key, network in self._fabric.local_networks().items() if key in wanted
        }
        try:
            for network_id, network in sorted(local_networks.items()):
                await self._networks.ensure(Connection(network.name, network_id, {}))
        except EngineError as error:
            raise FailedPrecondition(str(error)) from None
        return guest, local_networks

    async def detach(self, guest_id: str, networks: tuple[str, ...] = ()) -> None:
        """See ports.LocalNode. Raises Refusal."""
        command = DetachContainer(id=guest_id, node=self._node_id, networks=networks)
        await self._told("node.detach", msgspec.to_builtins(command))

    async def _carried(self, guest_id: str, networks: Collection[str]) -> None:
        """Return once the tables of all these networks are here and have the guest."""

        def here(network_id: str) -> bool:
            table = self._fabric.tables.get(network_id)
            return table is not None and any(one.id == guest_id for one in table.endpoints)

        event = asyncio.Event()
        self._waiting.add(event)
        try:
            while not all(here(key) for key in networks):
                event.clear()
                await event.wait()
        finally:
            self._waiting.discard(event)

    async def _ask(self, command: AttachContainer) -> Guest:
        reply = await self._told("node.attach", msgspec.to_builtins(command))
        try:
            guest: Guest = codec.heard(Guest, reply["guest"])
        except (KeyError, ValueError) as error:
            raise Unavailable(f"the leader's answer cannot be understood: {error}") from None
        return guest

    async def _told(self, method: str, command: Body) -> Body:
        try:
            return await self._call(method, {"node_id": self._node_id, "command": command})
        except RefusedError as refused:
            name = "Unavailable" if refused.code == "NotLeader" else refused.code
            raise refusal_from(name, refused.message) from None
        except WireError as error:
            raise Unavailable(f"no manager answers: {error}") from None

    # ------------------------------------------------------------ the loop

    async def run(self) -> None:
        """Work until cancelled."""
        clock = asyncio.get_running_loop().time
        while True:
            self._wake.clear()
            began = clock()
            pause = await self._turn()
            self._pace.worked(began, clock())
            with suppress(TimeoutError):
                async with asyncio.timeout(pause):
                    await self._wake.wait()
            if not self._expected:  # tasks' containers wake it, too
                await asyncio.sleep(self._pace.wait(clock()))

    async def _turn(self) -> float:
        """One look; returns after how many seconds to look again."""
        began = asyncio.get_running_loop().time()
        try:
            found = await self._engine.connected(without=TASK_LABEL)
        except EngineError as error:
            logger.debug("guests cannot be seen: %s", error)
            return RETRY
        guests = {one.id: guest for one in found if (guest := _guest(one)) is not None}
        self._note(began, found, guests)
        if not self._fabric.complete:
            return RETRY
        verdict = p.judge(
            asyncio.get_running_loop().time(),
            p.World(
                self._node_id,
                self._fabric.tables,
                tuple(guests.values()),
                self._missing,
                self._veiled(found).union(self._expected),
            ),
        )
        self._missing = verdict.missing
        good = True
        try:
            for told in verdict.tell:
                good &= await self._tell(told.guest)
            for freed in verdict.free:
                good &= await self._free(freed)
        except Unavailable as refusal:  # each further call would take as long, and nobody looks meanwhile
            logger.info("managers are not told of all containers yet: %s", refusal)
            good = False
        return min(LOOK_ROUND if good else RETRY, verdict.wait or LOOK_ROUND)

    def _note(self, began: float, found: list[ContainerSeen], guests: Mapping[str, p.GuestSeen]) -> None:
        def key(one: ContainerSeen) -> str:
            # Whose guest it is may not be known at the moment: its links are in use all the same.
            return guests[one.id].id if one.id in guests else one.id

        upstreams: dict[str, tuple[str, ...]] = {}
        for one in found:
            for servers in (opts[SERVERS] for opts in one.options.values() if SERVERS in opts):
                upstreams[key(one)] = tuple(filter(None, servers.split(",")))
        state = self._state
        before = state.standalone_polled_at >= 0, state.standalone_sandboxes, state.standalone_upstreams
        state.standalone_polled_at = began
        state.standalone_sandboxes, state.standalone_upstreams = sandboxes(found, key), upstreams
        if before != (True, state.standalone_sandboxes, upstreams):
            self._fabric.changed()
        self._networks.seen({name for one in found for name, _ in one.networks})

    def _veiled(self, found: list[ContainerSeen]) -> frozenset[str]:
        """Guests whose container is there, and does not show at the moment that it has their place."""
        veiled: dict[str, set[str]] = {}
        for one in found:
            for network in {name for name, _ in one.networks} - one.options.keys():
                veiled.setdefault(network, set()).add(one.name)
        return frozenset(
            end.id
            for table in self._fabric.tables.values()
            if table.name in veiled
            for end in table.endpoints
            if end.node_id == self._node_id and end.name in veiled[table.name]
        )

    async def _tell(self, guest: p.GuestSeen) -> bool:
        """Have the leader know it as it is; where it may not keep its place it is disconnected: another
        container may have its address by now. Raises Unavailable."""
        command = AttachContainer(
            id=guest.id, node=self._node_id, name=guest.name, hostname=guest.hostname,
            container_id=guest.container_id, networks=tuple(guest.places.values()),
        )  # fmt: skip
        try:
            await self._ask(command)
        except Unavailable:
            raise
        except Internal as refusal:
            logger.info("container %s is not told of yet: %s", guest.name, refusal)
            return False
        except Refusal as refusal:
            if len(guest.places) > 1:  # all are granted or none: which one is it?
                alone = [replace(guest, places={key: one}) for key, one in sorted(guest.places.items())]
                return all([await self._tell(one) for one in alone])
            logger.warning("container %s loses network %s: %s", guest.name, *guest.places, refusal)
            return await self._expel(guest)
        return True

    async def _expel(self, guest: p.GuestSeen) -> bool:
        good = True
        for network in sorted(guest.places):
            try:
                await self._engine.disconnect(guest.container_id, network)
            except EngineError as error:
                logger.warning("container %s cannot leave network %s: %s", guest.name, network, error)
                good = False
        return good

    async def _free(self, freed: p.Free) -> bool:
        """Give places up. Raises Unavailable."""
        try:
            await self.detach(freed.guest_id, freed.networks)
        except Unavailable:
            raise
        except Refusal as refusal:
            logger.info("a place of a container that is gone is not free yet: %s", refusal)
            return False
        return True

    async def wipe(self) -> None:
        """The node leaves: no container stays in a network of the cluster."""
        try:
            found = await self._engine.connected(without=TASK_LABEL)
        except EngineError as error:
            logger.warning("containers in the cluster's networks cannot be seen: %s", error)
            return
        for one in found:
            guest = _guest(one)
            if guest is not None:
                await self._expel(guest)


def _guest(one: ContainerSeen) -> p.GuestSeen | None:
    ours = {name: opts for name, opts in one.options.items() if OPTION + "task" in opts}
    return p.guest_of(one.id, one.name, one.hostname, ours)
