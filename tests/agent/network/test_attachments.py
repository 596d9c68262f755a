"""Users' own containers on the cluster's networks: nothing but their users' will takes them off."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from dataclasses import replace
from itertools import pairwise

import msgspec
import pytest

from swarmpy.adapters.overlay.naming import namespace_name
from swarmpy.model import messages as m
from swarmpy.model.commands import AttachContainer, DetachContainer
from swarmpy.model.network_tables import Endpoint, NetworkTable, compute_delta
from swarmpy.model.objects import Attachment, StandaloneContainer
from swarmpy.plan.agent.network.endpoints import OPTION_PREFIX
from swarmpy.ports import Body, EngineError, ObservedContainer, RemoteError, TransportError
from swarmpy.sim.fakes.engine import SimEngine
from tests.agent.rig import AgentRig, make_task

NETS = {"back": 1, "side": 2}
"""Their names, each the id too, and what tells them apart."""


class Managers:
    """They give each container the place that it asks for, and tell the node of it."""

    def __init__(self, rig: AgentRig) -> None:
        self.rig = rig
        self.standalones: dict[str, AttachContainer] = {}
        self.refused: set[str] = set()
        """Networks in which nobody gets a place."""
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
        """The networks that somebody on the node is on, and no others."""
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


async def attached(rig: AgentRig, managers: Managers, key: str, *networks: str, start: bool = True) -> str:
    """A container of a user, made as the API makes it."""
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
    await rig.wait_until(lambda: set(networks) <= seen(rig))
    rig.dockerd.networks |= {network: network for network in networks}
    made = rig.dockerd.create(name, {"Image": "web:1", "NetworkingConfig": {"EndpointsConfig": ends}})
    if start:
        await SimEngine(rig.dockerd).start(made)
    return made


def seen(rig: AgentRig) -> set[str]:
    """The networks that the node knows."""
    assert rig.agent._reconciler is not None
    return set(rig.agent._reconciler.tables)


def plugged(rig: AgentRig, network: str) -> int:
    """How many containers have their link in the network."""
    room = rig.kernel.stack.namespaces.get(namespace_name(network))
    return len(room.ports) if room is not None else 0


@pytest.mark.parametrize("restarted", [False, True])
def test_who_was_forgotten_while_his_node_was_away_keeps_his_networks(restarted: bool) -> None:
    """After 24 hours the leader gives their places up. The node that came back was told of no networks, and removed the
    links of running containers before it could ask for their places again, and the networks of stopped ones."""
    rig = AgentRig(with_libnetwork=True)
    managers = Managers(rig)

    async def scenario() -> None:
        await rig.boot()
        await attached(rig, managers, "g1", "back")
        stopped = await attached(rig, managers, "g2", "side", start=False)
        await rig.wait_until(lambda: seen(rig) == set(NETS))
        if restarted:
            rig.crash()
            await rig.boot()
            await rig.wait_until(lambda: rig.agent.connected)
        managers.standalones.clear()
        await managers.tell()
        await rig.wait_until(lambda: seen(rig) == set())
        await rig.wait_until(lambda: seen(rig) == set(NETS))
        await asyncio.sleep(30)
        assert plugged(rig, "back") == 1
        assert rig.dockerd.networks == {"back": "back", "side": "side"}
        await SimEngine(rig.dockerd).start(stopped)
        assert plugged(rig, "side") == 1

    rig.run(scenario)


def test_networks_go_with_the_last_container_on_them() -> None:
    rig = AgentRig(with_libnetwork=True)
    managers = Managers(rig)

    async def scenario() -> None:
        await rig.boot()
        await attached(rig, managers, "g1", "back")
        made = await attached(rig, managers, "g2", "side")
        await SimEngine(rig.dockerd).remove(made)
        await rig.wait_until(lambda: rig.dockerd.networks == {"back": "back"})
        await rig.wait_until(lambda: namespace_name("side") not in rig.kernel.stack.namespaces)
        assert plugged(rig, "back") == 1

    rig.run(scenario)


def test_networks_go_though_the_leader_has_news_all_the_time() -> None:
    """With each the node looks who is on them first; nobody went on after that."""
    rig = AgentRig(with_libnetwork=True)
    managers = Managers(rig)

    async def news() -> None:
        while True:
            await asyncio.sleep(2)
            await managers.tell()

    async def scenario() -> None:
        await rig.boot()
        await attached(rig, managers, "g1", "back")
        made = await attached(rig, managers, "g2", "side")
        telling = asyncio.create_task(news())
        await SimEngine(rig.dockerd).remove(made)
        await rig.wait_until(lambda: rig.dockerd.networks == {"back": "back"})
        telling.cancel()

    rig.run(scenario)


def blinded(monkeypatch: pytest.MonkeyPatch) -> list[bool]:
    """While its only item is true, the Engine does not say which containers of users there are."""
    blind, look = [True], SimEngine.connected_containers

    async def connected(engine: SimEngine, *, without: str) -> list[ObservedContainer]:
        if blind[0]:
            await asyncio.sleep(20)
            raise EngineError("it takes too long")
        return await look(engine, without=without)

    monkeypatch.setattr(SimEngine, "connected_containers", connected)
    return blind


def test_tasks_come_to_run_though_nobody_knows_of_users_containers(monkeypatch: pytest.MonkeyPatch) -> None:
    """They stayed in "starting" without a balancer, for as long as one container did not answer."""
    rig = AgentRig(with_libnetwork=True)
    Managers(rig)
    blinded(monkeypatch)

    async def scenario() -> None:
        end = Endpoint(
            id="t1", name="web.1", service_id="s1", slot="1", node_id="n1", vtep="10.0.0.9",
            mac=mac("t1", "back"), addresses=(address("t1", "back"),),
        )  # fmt: skip
        back = msgspec.structs.replace(Managers(AgentRig()).table("back"), endpoints=(end,))
        rig.leader.tables = (back,)
        place = Attachment(network_id="back", addresses=(address("t1", "back") + "/24",))
        await rig.leader.assign(msgspec.structs.replace(make_task("t1"), networks=(place,)))
        await rig.boot()
        await rig.wait_for_state("t1", "running", 15)

    rig.run(scenario)


def test_a_container_that_started_unseen_keeps_its_link(monkeypatch: pytest.MonkeyPatch) -> None:
    """The Engine was not heard of for more than a minute after its start: what it had just plugged was swept away."""
    rig = AgentRig(with_libnetwork=True)
    managers = Managers(rig)
    blind = blinded(monkeypatch)
    blind[0] = False

    async def scenario() -> None:
        await rig.boot()
        await attached(rig, managers, "g1", "back")
        made = await attached(rig, managers, "g2", "back", start=False)
        await rig.wait_until(lambda: len(managers.standalones) == 2)
        blind[0] = True
        await SimEngine(rig.dockerd).start(made)
        await asyncio.sleep(100)
        assert plugged(rig, "back") == 2
        blind[0] = False
        await asyncio.sleep(100)
        assert plugged(rig, "back") == 2

    rig.run(scenario)


def test_who_cannot_be_looked_at_keeps_link_and_place(monkeypatch: pytest.MonkeyPatch) -> None:
    """After one failed inspect a running container was none on a network of the cluster any more, and lost its link."""
    rig = AgentRig(with_libnetwork=True)
    managers = Managers(rig)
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
        made = await attached(rig, managers, "g1", "back")
        await attached(rig, managers, "g2", "back")
        listed_only = True
        await asyncio.sleep(100)
        assert plugged(rig, "back") == 2
        assert sorted(managers.standalones) == ["g1", "g2"]
        await SimEngine(rig.dockerd).remove(made)
        await rig.wait_until(lambda: sorted(managers.standalones) == ["g2"])

    rig.run(scenario)


def test_managers_that_do_not_answer_are_asked_once_a_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each place that was to be given up took ten seconds, and meanwhile nobody looked who had started."""
    rig = AgentRig(with_libnetwork=True)
    managers = Managers(rig)
    looks: list[float] = []
    look = SimEngine.connected_containers

    async def connected(engine: SimEngine, *, without: str) -> list[ObservedContainer]:
        looks.append(rig.loop.time())
        return await look(engine, without=without)

    monkeypatch.setattr(SimEngine, "connected_containers", connected)

    async def scenario() -> None:
        await rig.boot()
        made = [await attached(rig, managers, f"g{number}", "back") for number in range(8)]
        await rig.wait_until(lambda: len(managers.standalones) == 8)
        managers.silent = True
        for item in made[1:]:
            await SimEngine(rig.dockerd).remove(item)
        looks.clear()
        await asyncio.sleep(100)
        assert longest(looks) < 15
        managers.silent = False
        await rig.wait_until(lambda: list(managers.standalones) == ["g0"])

    rig.run(scenario)


def longest(times: Iterable[float]) -> float:
    return max(after - before for before, after in pairwise(times))


def test_who_is_refused_in_one_network_stays_in_the_others() -> None:
    """All places were asked for at once, and are granted all or none: it lost them all."""
    rig = AgentRig(with_libnetwork=True)
    managers = Managers(rig)

    async def scenario() -> None:
        await rig.boot()
        made = await attached(rig, managers, "g1", "back", "side")
        managers.standalones.clear()
        managers.refused = {"side"}
        await managers.tell()
        await rig.wait_until(lambda: set(rig.dockerd.find(made).networks) == {"back"})
        await asyncio.sleep(30)
        assert set(rig.dockerd.find(made).networks) == {"back"}
        assert plugged(rig, "back") == 1
        assert [network.network_id for network in managers.standalones["g1"].networks] == ["back"]

    rig.run(scenario)
