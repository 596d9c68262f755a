"""A task fails with an error when its container loses a link. Runs a whole agent in simulation."""

import asyncio
from collections.abc import Iterable
from dataclasses import replace
from typing import Any

import pytest

from swarmpy.model.messages import AssignedTask
from swarmpy.model.network.tables import Endpoint, NetworkTable
from swarmpy.model.objects import Attachment
from swarmpy.ports import ObservedContainer
from swarmpy.sim.fakes.engine import SimEngine
from swarmpy.sim.fakes.netstack import DRIFTS, Namespace
from tests.agent.rig import AgentRig, make_task

KEYS = ("t1", "t2")
NETS = ("n" * 25, "m" * 25)
NAMES = {NETS[0]: "blue", NETS[1]: "red"}
UNREPAIRABLE = {"port nameless", "port gone"}
"""Unrepairable damage: the port is missing, or its owner cannot be identified."""


def table(number: int) -> NetworkTable:
    ends = tuple(
        Endpoint(id=key, name=f"web.{key}", service_id="s1", slot=key[1:], node_id="n1", vtep="10.0.0.9",
                 mac=f"02:00:00:00:0{number}:0{key[1:]}", addresses=(f"10.0.{number}.{key[1:]}",), serving=True)
        for key in KEYS
    )  # fmt: skip
    key = NETS[number]
    return NetworkTable(id=key, name=NAMES[key], vni=4097 + number, mtu=1450, subnets=(f"10.0.{number}.0/24",),
                 gateways=(f"10.0.{number}.100/24",), endpoints=ends)  # fmt: skip


def networked_task(key: str) -> AssignedTask:
    places = tuple(
        Attachment(network_id=net, addresses=(f"10.0.{number}.{key[1:]}/24",))
        for number, net in enumerate(NETS)
    )
    return make_task(key, networks=places)


def namespaces(rig: AgentRig) -> dict[str, Namespace]:
    return {room.identity.network_id: room for room in rig.kernel.stack.namespaces.values() if room.identity}


def delete_port(rig: AgentRig, key: str, network: str) -> None:
    """Delete the task's port on the network externally."""
    room = namespaces(rig)[network]
    (port,) = [name for name, one in room.ports.items() if one.plug is not None and one.plug.task_id == key]
    del room.ports[port]


async def start_tasks(rig: AgentRig) -> None:
    rig.leader.tables = tuple(table(number) for number in range(len(NETS)))
    await rig.leader.assign(*(networked_task(key) for key in KEYS))
    await rig.boot()
    for key in KEYS:
        await rig.wait_for_state(key, "running")
    assert all(len(room.ports) == len(KEYS) for room in namespaces(rig).values())


async def assert_task_fails(rig: AgentRig, key: str, *networks: str) -> None:
    status = await rig.wait_for_state(key, "failed", 30)
    assert status.err.endswith("; only a new container can be attached again")
    assert "the container lost its link" in status.err
    assert all(NAMES[network] in status.err for network in networks)
    assert [item.state for item in rig.containers_of(key)] == ["exited"]


@pytest.mark.parametrize("network", NETS)
def test_task_fails_when_link_is_removed(network: str) -> None:
    rig = AgentRig(with_libnetwork=True)

    async def scenario() -> None:
        await start_tasks(rig)
        delete_port(rig, "t1", network)
        await assert_task_fails(rig, "t1", network)
        await asyncio.sleep(60)
        assert rig.running() == {"t2"}, "nobody else is judged by it"

    rig.run(scenario)


def test_link_lost_while_agent_was_down_is_detected() -> None:
    rig = AgentRig(with_libnetwork=True)

    async def scenario() -> None:
        await start_tasks(rig)
        rig.crash()
        for network in NETS:
            delete_port(rig, "t1", network)
        await rig.boot()
        await assert_task_fails(rig, "t1", *NETS)
        assert rig.running() == {"t2"}

    rig.run(scenario)


@pytest.mark.parametrize("what", sorted(DRIFTS))
def test_repairable_damage_fails_no_task(what: str) -> None:
    rig = AgentRig(with_libnetwork=True)

    async def scenario() -> None:
        await start_tasks(rig)
        for name in sorted(rig.kernel.stack.namespaces):
            rig.kernel.stack.inject_drift(name, what)
        await asyncio.sleep(60)
        assert (rig.running() == set(KEYS)) == (what not in UNREPAIRABLE)

    rig.run(scenario)


def test_engine_and_kernel_errors_fail_no_task() -> None:
    rig = AgentRig(with_libnetwork=True)

    async def during(begin: Any, end: Any) -> None:
        begin()
        await asyncio.sleep(30)
        end()
        await asyncio.sleep(30)
        assert rig.running() == set(KEYS)

    async def scenario() -> None:
        await start_tasks(rig)
        stack = rig.kernel.stack
        await during(rig.dockerd.crash, rig.dockerd.restart)
        await during(rig.dockerd.hang, rig.dockerd.unhang)
        await during(stack.hang, stack.heal)
        stack.failure_rate = 0.7
        await during(lambda: stack.inject_drift(min(stack.namespaces), "bridge gone"), stack.heal)

    rig.run(scenario)


def test_incomplete_listing_fails_no_task(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without inspect results, the PIDs and namespaces of running containers are unknown."""
    rig, mute = AgentRig(with_libnetwork=True), [False]
    whole = SimEngine.containers

    async def listed(engine: SimEngine, labels: Iterable[str]) -> list[ObservedContainer]:
        found = await whole(engine, labels)
        return [replace(item, pid=0, sandbox="", started_at=0) for item in found] if mute[0] else found

    monkeypatch.setattr(SimEngine, "containers", listed)

    async def scenario() -> None:
        await start_tasks(rig)
        await asyncio.sleep(90)
        mute[0] = True
        await asyncio.sleep(30)
        assert all(len(room.ports) == len(KEYS) for room in namespaces(rig).values())
        mute[0] = False
        await asyncio.sleep(30)
        assert rig.running() == set(KEYS)
        assert all(len(room.ports) == len(KEYS) for room in namespaces(rig).values())

    rig.run(scenario)


def test_starting_containers_are_not_checked() -> None:
    """This holds however slow the Engine and the kernel are."""
    rig = AgentRig(with_libnetwork=True)

    async def scenario() -> None:
        rig.kernel.stack.latency = rig.kernel.netfilter.latency = (0.1, 0.7)
        rig.dockerd.latency, rig.dockerd.start_time = (0.1, 0.9), (1.0, 5.0)
        await start_tasks(rig)
        await asyncio.sleep(60)
        assert rig.running() == set(KEYS)
        assert all("failed" not in rig.leader.history[key] for key in KEYS)

    rig.run(scenario)
