"""Node address changes, as scripted scenarios in a simulated cluster that must converge afterwards."""

import asyncio
from collections.abc import Callable, Iterable
from itertools import product

import msgspec
import pytest

from swarmpy.model.lifecycle import NodeState
from swarmpy.node import record
from swarmpy.ports import RaftRole
from swarmpy.sim.fakes.disk import SimDisk
from swarmpy.sim.fakes.environment import SimMachine
from swarmpy.sim.faults.base import take_down
from swarmpy.sim.scenarios.cluster import ClusterScenario
from tests.sim.scenarios.scripted import ensure_role, is_worker, raft_addresses, roles, run_scenario, until
from tests.sim.selection import sample

pytestmark = pytest.mark.slow


async def demote_all_but_first(cluster: ClusterScenario) -> SimMachine:
    """Demote all managers but m1, and return m1."""
    first, *others = (cluster.sim.machines[name] for name in ("m1", "m2", "m3"))
    for box in others:
        await ensure_role(cluster, box, "worker")
        await until(cluster, lambda: is_worker(cluster, box))  # noqa: B023 - awaited immediately
    return first


def test_worker_is_promoted_after_address_change() -> None:
    """Regression (seed 3095): it tried to join Raft with its original, unreachable address."""

    async def scene(cluster: ClusterScenario) -> None:
        worker = cluster.sim.machines["w1"]
        take_down(worker, power=True)
        worker.change_address("192.168.9.1")
        worker.start()
        await until(cluster, lambda: bool(worker.program_state.get("joined")))
        await cluster.operator.set_role(cluster.operator.node_of(worker), "manager")
        await until(cluster, lambda: cluster.control(worker) is not None)

    run_scenario(scene)


def test_single_manager_survives_address_change() -> None:
    """Regression: it looked for the leader, itself, at its old address, so the cluster had no nodes."""

    async def scene(cluster: ClusterScenario) -> None:
        first = await demote_all_but_first(cluster)
        take_down(first, power=True)
        first.change_address("192.168.9.1")
        await asyncio.sleep(3)
        first.start()
        node = cluster.operator.node_of(first)
        await until(cluster, lambda: cluster.latest.nodes[node].status.address == "192.168.9.1")
        await until(cluster, lambda: cluster.latest.nodes[node].manager_address == first.address)
        take_down(first, power=True)
        first.change_address("192.168.0.1")  # the address that the workers know
        first.start()

    run_scenario(scene)


@pytest.mark.parametrize("names", [["m3"], ["m1"], ["m1", "m2"], ["m1", "m2", "m3"]])
def test_raft_member_addresses_follow_address_changes(names: list[str]) -> None:
    """Regression: peers kept dialing the old address, so the manager had to leave and rejoin."""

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

    run_scenario(scene)


def unplug(cluster: ClusterScenario, names: Iterable[str]) -> Callable[[], None]:
    """Disconnect the named machines, leaving each only an interface to another network.

    Return a function that reconnects them.
    """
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


@pytest.mark.parametrize(
    ("names", "seconds", "boots"),
    sample(
        product([["m1", "m2", "m3"], ["m2"]], [3, 40], [True, False]),
        (["m1", "m2", "m3"], 40, True),
        (["m2"], 3, False),
    ),
)
def test_managers_reconnect_after_network_outage(names: list[str], seconds: int, boots: bool) -> None:
    """Regression: they permanently advertised the unreachable addresses of their secondary interfaces."""

    async def scene(cluster: ClusterScenario) -> None:
        home = raft_addresses(cluster)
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
        assert raft_addresses(cluster) == home

    run_scenario(scene)


@pytest.mark.parametrize("seed", [1, 2, 4])
def test_managers_can_swap_addresses(seed: int) -> None:
    """Regression: each update was rejected as a duplicate of the other's address, leaving both dependent on
    the third manager. If one of them was leader, it waited for the other's log before dialing its new
    address.
    """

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
            await until(cluster, lambda: cluster.latest.nodes[node].manager_address == box.address, 60)  # noqa: B023 - awaited immediately
        take_down(third, power=True)
        await until(cluster, lambda: one.is_leader() or other.is_leader())

    run_scenario(scene, seed=seed)


@pytest.mark.parametrize(
    ("lone", "seed", "seconds"), [(False, 1, 0), (True, 1, 0), (True, 3, 0), (True, 1, 0.01)]
)
def test_promotion_continues_after_address_change(lone: bool, seed: int, seconds: float) -> None:
    """Regression: a learner without a log rebooted with a new address and knew no peers, while the leader
    dialed the old address. The stale request then made it a voter there, which cost a single manager its
    quorum. The same happened if it was already a voter without knowing it.
    """

    async def scene(cluster: ClusterScenario) -> None:
        if lone:
            await demote_all_but_first(cluster)
        box = cluster.sim.machines["w1"]
        node = cluster.operator.node_of(box)
        cluster.operator.spawn(cluster.operator.set_role(node, "manager"))
        while not any(address.startswith(box.host) for address in raft_addresses(cluster)):
            await asyncio.sleep(0.0002)
        await asyncio.sleep(seconds)
        take_down(box, power=True)
        box.change_address("192.168.9.1")
        await asyncio.sleep(3)
        box.start()
        await until(cluster, lambda: roles(cluster, box) == [RaftRole.FOLLOWER], 60)

    run_scenario(scene, seed=seed)


def test_single_manager_leads_without_network() -> None:
    async def scene(cluster: ClusterScenario) -> None:
        first = await demote_all_but_first(cluster)
        take_down(first, power=True)
        plug = unplug(cluster, ["m1"])
        first.start()
        await until(cluster, first.is_leader)
        plug()

    run_scenario(scene)


@pytest.mark.parametrize("name", ["m2", "w1"])
def test_late_network_with_new_address_is_detected(name: str) -> None:
    """Regression: the node kept using its secondary interface, because that still existed."""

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

    run_scenario(scene)


def test_manager_address_follows_route_to_peers() -> None:
    """Regression: it also routed to its own old address, which uses the default route once that subnet is
    gone.
    """

    async def scene(cluster: ClusterScenario) -> None:
        for number, name in enumerate(("m2", "m1", "m3"), 1):
            box = cluster.sim.machines[name]
            node = cluster.operator.node_of(box)
            take_down(box, power=True)
            box.change_address(f"192.168.9.{number}")
            box.secondary_address = f"203.0.113.{number}"
            await asyncio.sleep(2)
            box.start()
            await until(cluster, lambda: cluster.latest.nodes[node].manager_address == box.address, 60)  # noqa: B023 - awaited immediately

    run_scenario(scene)


def test_single_manager_with_dead_learner_updates_address() -> None:
    """Regression: it waited to transfer leadership to a node that had died during promotion."""

    async def scene(cluster: ClusterScenario) -> None:
        first, worker = await demote_all_but_first(cluster), cluster.sim.machines["w1"]
        cluster.operator.spawn(cluster.operator.set_role(cluster.operator.node_of(worker), "manager"))
        while not any(address.startswith(worker.host) for address in raft_addresses(cluster)):
            await asyncio.sleep(0.0002)
        take_down(worker, power=True)
        await asyncio.sleep(5)
        take_down(first, power=True)
        first.change_address("192.168.9.1")
        first.start()
        node = cluster.operator.node_of(first)
        await until(cluster, lambda: cluster.latest.nodes[node].manager_address == first.address)
        take_down(first, power=True)
        first.change_address("192.168.0.1")  # the address that the worker knows
        first.start()

    run_scenario(scene)


def test_leader_needs_no_route_to_its_advertised_address() -> None:
    """Regression: behind NAT without hairpinning, the leader's own node was marked down."""

    async def scene(cluster: ClusterScenario) -> None:
        first = await demote_all_but_first(cluster)
        node = cluster.operator.node_of(first)
        told = "198.51.100.7"
        heal = cluster.sim.net.partition(
            [first.host], [cluster.sim.machines["w1"].host]
        )  # keep the worker from learning the new address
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
        control = cluster.control(first)
        assert node in (await control.diagnose(())).reported, "it sends to its own manager"
        take_down(first, power=False)
        record.save(SimDisk(first.storage), kept)
        first.start()
        await until(cluster, lambda: cluster.latest.nodes[node].manager_address == kept.advertise)
        heal()

    run_scenario(scene)


def test_manager_survives_second_address_change() -> None:
    """Regression: it kept advertising its previous address, which remained on an unreachable interface."""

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

    run_scenario(scene)


def test_single_manager_returns_to_its_original_network() -> None:
    """Regression: the network came up late with a new address, and no peer could rule out the secondary
    interface.
    """

    async def scene(cluster: ClusterScenario) -> None:
        first = await demote_all_but_first(cluster)
        node = cluster.operator.node_of(first)
        take_down(first, power=True)
        first.change_address("192.168.9.1")
        plug = unplug(cluster, ["m1"])
        first.start()
        await asyncio.sleep(8)
        plug()
        await until(cluster, lambda: cluster.latest.nodes[node].manager_address == first.address, 60)
        take_down(first, power=True)
        first.change_address("192.168.0.1")  # the address that the worker knows
        first.start()

    run_scenario(scene)


def test_worker_reports_current_address() -> None:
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

    run_scenario(scene)
