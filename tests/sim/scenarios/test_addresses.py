"""Managers whose machines get other addresses: each scene is played in a whole simulated cluster and must end
at rest."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable

import msgspec
import pytest

from swarmpy.model.lifecycle import NodeState
from swarmpy.node import record
from swarmpy.ports import RaftRole
from swarmpy.sim.fakes.disk import SimDisk
from swarmpy.sim.fakes.environment import SimMachine
from swarmpy.sim.faults.base import take_down
from swarmpy.sim.scenarios.cluster import ClusterScenario
from tests.sim.scenarios.test_membership import is_worker, make, play, roles, until

pytestmark = pytest.mark.slow


async def alone(cluster: ClusterScenario) -> SimMachine:
    """The only machine left with a manager."""
    first, *others = (cluster.sim.machines[name] for name in ("m1", "m2", "m3"))
    for box in others:
        await make(cluster, box, "worker")
        await until(cluster, lambda: is_worker(cluster, box))  # noqa: B023 - at once
    return first


def test_a_worker_that_has_another_address_becomes_a_manager() -> None:
    """Seed 3095: it asked for its seat with the address that it had when it joined, where nobody reached it."""

    async def scene(cluster: ClusterScenario) -> None:
        worker = cluster.sim.machines["w1"]
        take_down(worker, power=True)
        worker.change_address("192.168.9.1")
        worker.start()
        await until(cluster, lambda: bool(worker.program_state.get("joined")))
        await cluster.operator.set_role(cluster.operator.node_of(worker), "manager")
        await until(cluster, lambda: cluster.control(worker) is not None)

    play(scene)


def test_a_lone_manager_that_has_another_address_goes_on() -> None:
    """It looked for the leader, itself, where it had been: its cluster had no node any more."""

    async def scene(cluster: ClusterScenario) -> None:
        first = await alone(cluster)
        take_down(first, power=True)
        first.change_address("192.168.9.1")
        await asyncio.sleep(3)
        first.start()
        node = cluster.operator.node_of(first)
        await until(cluster, lambda: cluster.latest.nodes[node].status.address == "192.168.9.1")
        await until(cluster, lambda: cluster.latest.nodes[node].manager_address == first.address)
        take_down(first, power=True)
        first.change_address("192.168.0.1")  # where the workers look for it
        first.start()

    play(scene)


@pytest.mark.parametrize("names", [["m3"], ["m1"], ["m1", "m2"], ["m1", "m2", "m3"]])
def test_managers_that_have_another_address_take_their_seats_there(names: list[str]) -> None:
    """The others dialled the old one for ever, and a manager had to leave and join again."""

    async def scene(cluster: ClusterScenario) -> None:
        for number, name in enumerate(names, 1):
            box = cluster.sim.machines[name]
            node_id = cluster.operator.node_of(box)
            take_down(box, power=True)
            box.change_address(f"192.168.9.{number}")
            await asyncio.sleep(3)
            box.start()
            await until(cluster, lambda: cluster.latest.nodes[node_id].manager_address == box.address)  # noqa: B023
        for box in cluster.sim.machines.values():
            if box.name not in ("w1", names[-1]):
                take_down(box, power=False)
                box.start()
        await until(cluster, lambda: any(box.is_leader() for box in cluster.sim.running))

    play(scene)


def unplug(cluster: ClusterScenario, names: Iterable[str]) -> Callable[[], None]:
    """The cluster's network is away from these machines; all that they have is an interface to elsewhere.
    Returns what brings it back."""
    boxes = [cluster.sim.machines[name] for name in names]
    heal = cluster.sim.net.partition([box.host for box in boxes],
                                  [box.host for box in cluster.sim.machines.values()])  # fmt: skip
    for box in boxes:
        box.secondary_address, box.unplugged = f"203.0.113.{box.name[1:]}", True

    def plug() -> None:
        heal()
        for box in boxes:
            box.unplugged = False

    return plug


def known(cluster: ClusterScenario) -> set[str]:
    """The addresses under which the managers know each other, by whoever has the newest log."""
    logs = [log.status() for box in cluster.sim.running if (log := cluster.log_of(box))]
    return {member.address for status in logs for member in status.members}


@pytest.mark.parametrize("seconds", [3, 40])
@pytest.mark.parametrize("names", [["m1", "m2", "m3"], ["m2"]])
@pytest.mark.parametrize("boots", [True, False])
def test_managers_that_lose_their_network_for_a_while_find_each_other_again(
    names: list[str], seconds: int, boots: bool
) -> None:
    """They told each other the addresses of their second interfaces, where nobody reached them, for ever."""

    async def scene(cluster: ClusterScenario) -> None:
        home = known(cluster)
        if boots:
            for name in names:
                take_down(cluster.sim.machines[name], power=True)
        plug = unplug(cluster, names)
        for name in names:
            cluster.sim.machines[name].start()
        await asyncio.sleep(seconds)
        plug()
        await until(cluster, lambda: any(box.is_leader() for box in cluster.sim.running), 40)
        await asyncio.sleep(40)
        assert known(cluster) == home

    play(scene)


@pytest.mark.parametrize("seed", [1, 2, 4])
def test_managers_that_got_each_others_addresses_are_known_there(seed: int) -> None:
    """Each was refused since the address was the other one's; they went on by the third manager alone. And where
    one of them led, it waited for the other one's log before it dialled it where it is."""

    async def scene(cluster: ClusterScenario) -> None:
        one, other, third = (cluster.sim.machines[name] for name in ("m1", "m3", "m2"))
        for box in (one, other):
            take_down(box, power=True)
        first, second = one.host, other.host
        one.change_address(second)
        other.change_address(first)
        await asyncio.sleep(3)
        for box in (one, other):
            box.start()
        for box in (one, other):
            node = cluster.operator.node_of(box)
            await until(cluster, lambda: cluster.latest.nodes[node].manager_address == box.address, 60)  # noqa: B023 - at once
        take_down(third, power=True)
        await until(cluster, lambda: one.is_leader() or other.is_leader())

    play(scene, seed=seed)


@pytest.mark.parametrize(
    ("lone", "seed", "seconds"), [(False, 1, 0), (True, 1, 0), (True, 3, 0), (True, 1, 0.01)]
)
def test_a_promotion_goes_on_where_the_machine_is_now(lone: bool, seed: int, seconds: float) -> None:
    """It lost power when it was a learner without a log, and came back with another address: the leader dialled
    the old one, and it knew nobody. Then the old request made it a voter where it had been, and a lone manager
    had no quorum any more; nor where it was a voter already, and did not know it."""

    async def scene(cluster: ClusterScenario) -> None:
        if lone:
            await alone(cluster)
        box = cluster.sim.machines["w1"]
        node = cluster.operator.node_of(box)
        cluster.operator.spawn(cluster.operator.set_role(node, "manager"))
        while not any(address.startswith(box.host) for address in known(cluster)):
            await asyncio.sleep(0.0002)
        await asyncio.sleep(seconds)
        take_down(box, power=True)
        box.change_address("192.168.9.1")
        await asyncio.sleep(3)
        box.start()
        await until(cluster, lambda: roles(cluster, box) == [RaftRole.FOLLOWER], 60)

    play(scene, seed=seed)


def test_a_lone_manager_without_network_goes_on_leading() -> None:
    async def scene(cluster: ClusterScenario) -> None:
        first = await alone(cluster)
        take_down(first, power=True)
        plug = unplug(cluster, ["m1"])
        first.start()
        await until(cluster, first.is_leader)
        plug()

    play(scene)


@pytest.mark.parametrize("name", ["m2", "w1"])
def test_a_network_that_comes_late_with_another_address_is_noticed(name: str) -> None:
    """The node stayed with its second interface, as that one was still there."""

    async def scene(cluster: ClusterScenario) -> None:
        box = cluster.sim.machines[name]
        node = cluster.operator.node_of(box)
        take_down(box, power=True)
        box.change_address("192.168.9.1")
        plug = unplug(cluster, [name])
        await asyncio.sleep(2)
        box.start()
        await asyncio.sleep(8)
        plug()
        await until(cluster, lambda: cluster.latest.nodes[node].status.address == box.host, 60)
        if name == "m2":
            await until(cluster, lambda: cluster.latest.nodes[node].manager_address == box.address, 60)

    play(scene)


def test_a_manager_is_where_the_others_see_it_not_where_its_old_address_was() -> None:
    """It looked for the way to its own old address too, which is by the default route once the subnet is gone."""

    async def scene(cluster: ClusterScenario) -> None:
        for number, name in enumerate(("m2", "m1", "m3"), 1):
            box = cluster.sim.machines[name]
            node = cluster.operator.node_of(box)
            take_down(box, power=True)
            box.change_address(f"192.168.9.{number}")
            box.secondary_address = f"203.0.113.{number}"
            await asyncio.sleep(2)
            box.start()
            await until(cluster, lambda: cluster.latest.nodes[node].manager_address == box.address, 60)  # noqa: B023 - at once

    play(scene)


def test_a_lone_manager_with_half_a_second_one_is_known_where_it_is() -> None:
    """It waited to hand over to a machine that had died in the middle of its promotion."""

    async def scene(cluster: ClusterScenario) -> None:
        first, worker = await alone(cluster), cluster.sim.machines["w1"]
        cluster.operator.spawn(cluster.operator.set_role(cluster.operator.node_of(worker), "manager"))
        while not any(address.startswith(worker.host) for address in known(cluster)):
            await asyncio.sleep(0.0002)
        take_down(worker, power=True)
        await asyncio.sleep(5)
        take_down(first, power=True)
        first.change_address("192.168.9.1")
        first.start()
        node = cluster.operator.node_of(first)
        await until(cluster, lambda: cluster.latest.nodes[node].manager_address == first.address)
        take_down(first, power=True)
        first.change_address("192.168.0.1")  # where the worker looks for it
        first.start()

    play(scene)


def test_a_leader_needs_no_way_to_the_address_that_others_dial() -> None:
    """Behind a router that translates and sends nothing back, its own node was down while it led."""

    async def scene(cluster: ClusterScenario) -> None:
        first = await alone(cluster)
        node = cluster.operator.node_of(first)
        told = "198.51.100.7"
        heal = cluster.sim.net.partition(
            [first.host], [cluster.sim.machines["w1"].host]
        )  # it is not to learn it
        take_down(first, power=False)
        kept = record.load(SimDisk(first.storage))
        assert kept is not None
        record.save(
            SimDisk(first.storage),
            msgspec.structs.replace(kept, advertise=f"{told}:2377", advertise_is_local=False),
        )
        first.start()
        await until(cluster, lambda: cluster.latest.nodes[node].status.address == told)
        await asyncio.sleep(10)
        assert cluster.latest.nodes[node].status.state is NodeState.READY
        take_down(first, power=False)
        record.save(SimDisk(first.storage), kept)
        first.start()
        await until(cluster, lambda: cluster.latest.nodes[node].manager_address == kept.advertise)
        heal()

    play(scene)


def test_a_manager_that_moves_again_is_where_the_others_see_it() -> None:
    """It went on telling its second address, which was still on an interface that leads nowhere."""

    async def scene(cluster: ClusterScenario) -> None:
        box = cluster.sim.machines["m2"]
        node = cluster.operator.node_of(box)
        for host, second in (("192.168.9.1", ""), ("192.168.8.1", "192.168.9.1")):
            take_down(box, power=True)
            box.change_address(host)
            box.secondary_address = second
            await asyncio.sleep(2)
            box.start()
            await until(cluster, lambda: cluster.latest.nodes[node].manager_address == box.address, 60)
            await asyncio.sleep(10)

    play(scene)


def test_a_lone_manager_goes_back_to_the_network_that_it_was_in() -> None:
    """That came late, with another address, and nobody was there to say that the second interface is wrong."""

    async def scene(cluster: ClusterScenario) -> None:
        first = await alone(cluster)
        node = cluster.operator.node_of(first)
        take_down(first, power=True)
        first.change_address("192.168.9.1")
        plug = unplug(cluster, ["m1"])
        first.start()
        await asyncio.sleep(8)
        plug()
        await until(cluster, lambda: cluster.latest.nodes[node].manager_address == first.address, 60)
        take_down(first, power=True)
        first.change_address("192.168.0.1")  # where the worker looks for it
        first.start()

    play(scene)


def test_a_worker_says_where_it_is() -> None:
    async def scene(cluster: ClusterScenario) -> None:
        box = cluster.sim.machines["w1"]
        take_down(box, power=False)
        box.secondary_address, box.unplugged = "203.0.113.1", True
        box.start()
        await until(cluster, lambda: bool(box.program_state.get("joined")))
        view = box.program_state["node"].view
        await until(cluster, lambda: view().address == box.secondary_address)
        box.unplugged = False
        await until(cluster, lambda: view().address == box.host)

    play(scene)
