"""Standalone containers stay attached to cluster networks until the user detaches them."""

import asyncio
from collections.abc import Iterable
from dataclasses import replace
from itertools import pairwise
from unittest.mock import patch

import msgspec
import pytest

from swarmpy.adapters.overlay.naming import namespace_name
from swarmpy.model import messages as m
from swarmpy.model.commands import AttachContainer, DetachContainer
from swarmpy.model.network.tables import Endpoint, NetworkTable, compute_delta
from swarmpy.model.objects import Attachment, StandaloneContainer
from swarmpy.plan.agent.network.endpoints import OPTION_PREFIX
from swarmpy.ports import Body, EngineError, ObservedContainer, RemoteError, TransportError
from swarmpy.sim.fakes.engine import SimEngine
from tests.agent.rig import AgentRig, make_task

NETS = {"back": 1, "side": 2}
"""Network names, which double as IDs, and a distinct value for each."""


class FakeManagers:
    """Fake managers that grant every requested attachment and send the tables to the node."""

    def __init__(self, rig: AgentRig) -> None:
        self.rig = rig
        self.standalones: dict[str, AttachContainer] = {}
        self.refused: set[str] = set()
        """Networks on which attachments are rejected."""
        self.silent = False
        self.asked: list[str] = []
        rig.call_leader = self

    async def __call__(self, method: str, body: Body) -> Body:
        self.asked.append(method)
        await asyncio.sleep(10 if self.silent else 0.5)
        if self.silent:
            raise TransportError("no answer within 10 s")
        if method == "node.detach":
            del self.standalones[msgspec.convert(body["command"], DetachContainer).id]
            await self.tell()
            return {}
        asked = msgspec.convert(body["command"], AttachContainer)
        if not self.refused.isdisjoint(network.network_id for network in asked.networks):
            raise RemoteError("FailedPrecondition", "the address is another's")
        if old := self.standalones.get(asked.id):
            places = {item.network_id: item for item in (*old.networks, *asked.networks)}
            asked = msgspec.structs.replace(asked, networks=tuple(places.values()))
        self.standalones[asked.id] = asked
        await self.tell()
        standalone = StandaloneContainer(id=asked.id, node_id="n1", created_at=1, networks=asked.networks)
        return {"guest": msgspec.to_builtins(standalone)}

    def table(self, name: str) -> NetworkTable:
        number = NETS[name]
        ends = tuple(
            Endpoint(
                id=key, name=one.name, hostname=one.hostname, node_id="n1", vtep="10.0.0.9", mac=mac(key, name),
                addresses=(address(key, name),),
            )
            for key, one in sorted(self.standalones.items())
            if name in [place.network_id for place in one.networks]
        )  # fmt: skip
        return NetworkTable(
            id=name, name=name, vni=4096 + number, mtu=1450, subnets=(f"10.0.{number}.0/24",),
            gateways=(f"10.0.{number}.1/24",), endpoints=ends, attachable=True,
        )  # fmt: skip

    async def tell(self) -> None:
        """Send the tables of exactly the networks that the node's containers use."""
        tables = [item for item in map(self.table, NETS) if item.endpoints]
        self.rig.leader.seq += 1
        deltas = tuple(compute_delta(None, table) for table in tables)
        await self.rig.leader.send(
            m.NetworkUpdates(seq=self.rig.leader.seq, full=True, deltas=deltas, removed=())
        )


def address(key: str, network: str) -> str:
    return f"10.0.{NETS[network]}.{10 + int(key[1:])}"


def mac(key: str, network: str) -> str:
    return f"02:00:00:00:0{NETS[network]}:{10 + int(key[1:])}"


async def attach_container(
    rig: AgentRig, managers: FakeManagers, key: str, *networks: str, start: bool = True
) -> str:
    """Create a standalone container the way the API does."""
    rig.dockerd.images.add("web:1")
    ends = {
        network: {
            "DriverOpts": {
                OPTION_PREFIX + "task": key, OPTION_PREFIX + "network": network, OPTION_PREFIX + "mac": mac(key, network),
                OPTION_PREFIX + "addresses": f"{address(key, network)}/24",
            }
        }
        for network in networks
    }  # fmt: skip
    name = f"box-{key}"
    places = tuple(
        Attachment(network_id=network, addresses=(f"{address(key, network)}/24",)) for network in networks
    )
    await rig.wait_until(lambda: rig.leader.channel is not None)
    wanted = AttachContainer(id=key, node="n1", name=name, networks=places)
    await managers("node.attach", {"command": msgspec.to_builtins(wanted)})
    await rig.wait_until(lambda: set(networks) <= known_networks(rig))
    rig.dockerd.networks |= {network: network for network in networks}
    made = rig.dockerd.create(name, {"Image": "web:1", "NetworkingConfig": {"EndpointsConfig": ends}})
    if start:
        await SimEngine(rig.dockerd).start(made)
    return made


def known_networks(rig: AgentRig) -> set[str]:
    """Return the networks known to the node."""
    assert rig.agent._reconciler is not None
    return set(rig.agent._reconciler.tables)


def veth_count(rig: AgentRig, network: str) -> int:
    """Return the number of veth pairs on the network."""
    room = rig.kernel.stack.namespaces.get(namespace_name(network))
    return len(room.ports) if room is not None else 0


@pytest.mark.parametrize("restarted", [False, True])
def test_attachments_released_during_outage_are_restored(restarted: bool) -> None:
    """The leader releases attachments after 24 hours. The returning node gets no tables, but must keep the
    links of running containers and the networks of stopped ones until it has registered them again.
    """
    rig = AgentRig(with_libnetwork=True)
    managers = FakeManagers(rig)

    async def scenario() -> None:
        await rig.boot()
        await attach_container(rig, managers, "g1", "back")
        stopped = await attach_container(rig, managers, "g2", "side", start=False)
        await rig.wait_until(lambda: known_networks(rig) == set(NETS))
        if restarted:
            rig.crash()
            await rig.boot()
            await rig.wait_until(lambda: rig.agent.connected)
        managers.standalones.clear()
        await managers.tell()
        await rig.wait_until(lambda: known_networks(rig) == set())
        await rig.wait_until(lambda: known_networks(rig) == set(NETS))
        await asyncio.sleep(30)
        assert veth_count(rig, "back") == 1
        assert rig.dockerd.networks == {"back": "back", "side": "side"}
        await SimEngine(rig.dockerd).start(stopped)
        assert veth_count(rig, "side") == 1

    rig.run(scenario)


def test_network_is_removed_with_its_last_container() -> None:
    rig = AgentRig(with_libnetwork=True)
    managers = FakeManagers(rig)

    async def scenario() -> None:
        await rig.boot()
        await attach_container(rig, managers, "g1", "back")
        made = await attach_container(rig, managers, "g2", "side")
        await SimEngine(rig.dockerd).remove(made)
        await rig.wait_until(lambda: rig.dockerd.networks == {"back": "back"})
        await rig.wait_until(lambda: namespace_name("side") not in rig.kernel.stack.namespaces)
        assert veth_count(rig, "back") == 1

    rig.run(scenario)


def test_networks_are_pruned_under_constant_table_updates() -> None:
    """Each update postpones pruning until the next poll, which must then resume it."""
    rig = AgentRig(with_libnetwork=True)
    managers = FakeManagers(rig)

    async def news() -> None:
        while True:
            await asyncio.sleep(2)
            await managers.tell()

    async def scenario() -> None:
        await rig.boot()
        await attach_container(rig, managers, "g1", "back")
        made = await attach_container(rig, managers, "g2", "side")
        telling = asyncio.create_task(news())
        await SimEngine(rig.dockerd).remove(made)
        await rig.wait_until(lambda: rig.dockerd.networks == {"back": "back"})
        telling.cancel()

    rig.run(scenario)


def break_listing(monkeypatch: pytest.MonkeyPatch) -> list[bool]:
    """Return a one-item switch. While it is true, listing standalone containers fails."""
    blind, look = [True], SimEngine.connected_containers

    async def connected(engine: SimEngine, *, without: str) -> list[ObservedContainer]:
        if blind[0]:
            await asyncio.sleep(20)
            raise EngineError("it takes too long")
        return await look(engine, without=without)

    monkeypatch.setattr(SimEngine, "connected_containers", connected)
    return blind


def test_tasks_start_while_standalone_listing_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    """One unresponsive container must not keep tasks in STARTING without a load balancer."""
    rig = AgentRig(with_libnetwork=True)
    FakeManagers(rig)
    break_listing(monkeypatch)

    async def scenario() -> None:
        end = Endpoint(
            id="t1", name="web.1", service_id="s1", slot="1", node_id="n1", vtep="10.0.0.9",
            mac=mac("t1", "back"), addresses=(address("t1", "back"),),
        )  # fmt: skip
        back = msgspec.structs.replace(FakeManagers(AgentRig()).table("back"), endpoints=(end,))
        rig.leader.tables = (back,)
        place = Attachment(network_id="back", addresses=(address("t1", "back") + "/24",))
        await rig.leader.assign(msgspec.structs.replace(make_task("t1"), networks=(place,)))
        await rig.boot()
        await rig.wait_for_state("t1", "running", 15)

    rig.run(scenario)


def test_container_started_during_listing_outage_keeps_link(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its endpoint must survive even if no listing succeeds for more than a minute after the start."""
    rig = AgentRig(with_libnetwork=True)
    managers = FakeManagers(rig)
    blind = break_listing(monkeypatch)
    blind[0] = False

    async def scenario() -> None:
        await rig.boot()
        await attach_container(rig, managers, "g1", "back")
        made = await attach_container(rig, managers, "g2", "back", start=False)
        await rig.wait_until(lambda: len(managers.standalones) == 2)
        blind[0] = True
        await SimEngine(rig.dockerd).start(made)
        await asyncio.sleep(100)
        assert veth_count(rig, "back") == 2
        blind[0] = False
        await asyncio.sleep(100)
        assert veth_count(rig, "back") == 2

    rig.run(scenario)


def test_failed_inspect_keeps_link_and_attachment(monkeypatch: pytest.MonkeyPatch) -> None:
    """One failed inspect must not make a running container look detached."""
    rig = AgentRig(with_libnetwork=True)
    managers = FakeManagers(rig)
    look = SimEngine.connected_containers
    listed_only = False

    async def connected(engine: SimEngine, *, without: str) -> list[ObservedContainer]:
        found = await look(engine, without=without)
        if not listed_only:
            return found
        return [replace(item, pid=0, sandbox="", options={}, hostname="") for item in found]

    monkeypatch.setattr(SimEngine, "connected_containers", connected)

    async def scenario() -> None:
        nonlocal listed_only
        await rig.boot()
        made = await attach_container(rig, managers, "g1", "back")
        await attach_container(rig, managers, "g2", "back")
        listed_only = True
        await asyncio.sleep(100)
        assert veth_count(rig, "back") == 2
        assert sorted(managers.standalones) == ["g1", "g2"]
        await SimEngine(rig.dockerd).remove(made)
        await rig.wait_until(lambda: sorted(managers.standalones) == ["g2"])

    rig.run(scenario)


def test_unreachable_managers_are_called_once_per_pass(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each release takes ten seconds to fail, during which new containers are not detected."""
    rig = AgentRig(with_libnetwork=True)
    managers = FakeManagers(rig)
    looks: list[float] = []
    look = SimEngine.connected_containers

    async def connected(engine: SimEngine, *, without: str) -> list[ObservedContainer]:
        looks.append(rig.loop.time())
        return await look(engine, without=without)

    monkeypatch.setattr(SimEngine, "connected_containers", connected)

    async def scenario() -> None:
        await rig.boot()
        made = [await attach_container(rig, managers, f"g{number}", "back") for number in range(8)]
        await rig.wait_until(lambda: len(managers.standalones) == 8)
        managers.silent = True
        for item in made[1:]:
            await SimEngine(rig.dockerd).remove(item)
        looks.clear()
        await asyncio.sleep(100)
        assert longest_gap(looks) < 15
        managers.silent = False
        await rig.wait_until(lambda: list(managers.standalones) == ["g0"])

    rig.run(scenario)


def longest_gap(times: Iterable[float]) -> float:
    return max(after - before for before, after in pairwise(times))


def test_rejected_attachment_keeps_other_networks() -> None:
    """Attach requests are all-or-nothing, so the agent must find the rejected network."""
    rig = AgentRig(with_libnetwork=True)
    managers = FakeManagers(rig)

    async def scenario() -> None:
        await rig.boot()
        made = await attach_container(rig, managers, "g1", "back", "side")
        managers.standalones.clear()
        managers.refused = {"side"}
        await managers.tell()
        await rig.wait_until(lambda: set(rig.dockerd.find(made).networks) == {"back"})
        await asyncio.sleep(30)
        assert set(rig.dockerd.find(made).networks) == {"back"}
        assert veth_count(rig, "back") == 1
        assert [network.network_id for network in managers.standalones["g1"].networks] == ["back"]

    rig.run(scenario)


def test_tasks_and_tables_cause_no_polls_without_standalone_containers() -> None:
    rig = AgentRig(with_libnetwork=True)
    delta = compute_delta(None, FakeManagers(rig).table("back"))

    async def send_table(*, full: bool) -> None:
        rig.leader.seq += 1
        await rig.leader.send(m.NetworkUpdates(seq=rig.leader.seq, full=full, deltas=(delta,)))
        await asyncio.sleep(0.5)

    async def scenario() -> None:
        await rig.boot()
        await rig.wait_until(lambda: rig.leader.channel is not None)
        await send_table(full=True)
        listing = SimEngine.connected_containers
        with patch.object(SimEngine, "connected_containers", autospec=True, side_effect=listing) as polls:
            for number in range(10):
                await rig.leader.assign(make_task(f"t{number}"))
                await send_table(full=False)
        assert rig.dockerd.containers
        assert polls.call_count == 0

    rig.run(scenario)
