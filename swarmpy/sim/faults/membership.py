"""Membership changes as faults: joins, promotions, demotions, removals and crashes during them.

Running them as faults interleaves them with all other faults.
"""

import asyncio
import random

from swarmpy.model.lifecycle import NodeState
from swarmpy.sim.fakes.environment import SimMachine, Simulation
from swarmpy.sim.faults.base import Undo, fault, no_undo, operator_fault, take_down
from swarmpy.sim.workloads.operator import Operator

MAX_CRASH_DELAY = 1.5
"""Maximum virtual seconds from the start of a membership change to the injected crash."""


def _random_node(operator: Operator, rng: random.Random, role: str) -> tuple[SimMachine, str] | None:
    """Return (machine, node ID) for a random running node whose desired role is `role`."""
    state = operator.cluster.latest_state()
    found = [
        (machine, key)
        for key, machine in operator.machines_by_node().items()
        if key in state.nodes and state.nodes[key].view.role == role and machine.running
    ]
    return rng.choice(found) if found else None


def _crash_soon(sim: Simulation, rng: random.Random, machine: SimMachine) -> Undo:
    """Schedule a kill or power cut that interrupts the machine's current operation."""
    if rng.random() < 0.5:
        machine.crash_after = rng.randint(1, 25)

        def disarm() -> None:
            machine.crash_after = None

        return disarm
    undone = False
    power = rng.random() < 0.5

    def crash() -> None:
        if not undone and machine.running:
            take_down(machine, power=power)

    def undo() -> None:
        nonlocal undone
        undone = True
        machine.start()

    sim.net.schedule(rng.uniform(0.0, MAX_CRASH_DELAY), crash)
    return undo


@operator_fault("join-worker", "membership")
def _join_worker(sim: Simulation, operator: Operator | None, rng: random.Random) -> Undo | None:
    """Join a new machine as a worker."""
    return _join(operator, "worker")


@operator_fault("join-manager", "membership")
def _join_manager(sim: Simulation, operator: Operator | None, rng: random.Random) -> Undo | None:
    """Join a new machine as a manager."""
    return _join(operator, "manager")


def _join(operator: Operator | None, role: str) -> Undo | None:
    machine = operator.add_machine(role) if operator is not None else None
    if machine is None:
        return None
    machine.start()
    return no_undo


@operator_fault("crash-joining", "membership")
def _crash_joining(sim: Simulation, operator: Operator | None, rng: random.Random) -> Undo | None:
    """Crash a new machine while it is joining."""
    machine = operator.add_machine(rng.choice(("worker", "manager"))) if operator is not None else None
    if machine is None:
        return None
    machine.start()
    return _crash_soon(sim, rng, machine)


@operator_fault("promote", "membership")
def _promote(sim: Simulation, operator: Operator | None, rng: random.Random) -> Undo | None:
    """Promote a worker."""
    return _change_role(sim, operator, rng, "worker", "manager", crash=False)


@operator_fault("demote", "membership")
def _demote(sim: Simulation, operator: Operator | None, rng: random.Random) -> Undo | None:
    """Demote a manager; this must be rejected if it would lose quorum."""
    return _change_role(sim, operator, rng, "manager", "worker", crash=False)


@operator_fault("crash-promoted", "membership")
def _crash_promoted(sim: Simulation, operator: Operator | None, rng: random.Random) -> Undo | None:
    """Crash a worker during its promotion."""
    return _change_role(sim, operator, rng, "worker", "manager", crash=True)


@operator_fault("crash-demoted", "membership")
def _crash_demoted(sim: Simulation, operator: Operator | None, rng: random.Random) -> Undo | None:
    """Crash a manager during its demotion."""
    return _change_role(sim, operator, rng, "manager", "worker", crash=True)


def _change_role(
    sim: Simulation, operator: Operator | None, rng: random.Random, old: str, new: str, *, crash: bool
) -> Undo | None:
    found = _random_node(operator, rng, old) if operator is not None else None
    if operator is None or found is None or (new == "worker" and not operator.can_spare(None, demoted=1)):
        return None
    machine, node_id = found
    operator.spawn(_set_role(operator, node_id, new))
    return _crash_soon(sim, rng, machine) if crash else no_undo


async def _set_role(operator: Operator, node_id: str, role: str) -> None:
    await operator.set_role(node_id, role)


@operator_fault("role-flips", "membership")
def _role_flips(sim: Simulation, operator: Operator | None, rng: random.Random) -> Undo | None:
    """Change a node's role and soon change it back, possibly while it is down."""
    old, new = rng.choice((("manager", "worker"), ("worker", "manager")))
    found = _random_node(operator, rng, old) if operator is not None else None
    if operator is None or found is None or (new == "worker" and not operator.can_spare(None, demoted=1)):
        return None
    machine, node_id = found
    pause = rng.uniform(0.0, 2.0)
    undo = take_down(machine, power=False) if rng.random() < 0.5 else no_undo

    async def flip() -> None:
        if await operator.set_role(node_id, new):
            await asyncio.sleep(pause)
            await operator.set_role(node_id, old)

    operator.spawn(flip())
    return undo


@operator_fault("demote-leader", "membership")
def _demote_leader(sim: Simulation, operator: Operator | None, rng: random.Random) -> Undo | None:
    """Demote the leader, which must transfer leadership first."""
    machine = next((host for host in sim.running if host.is_leader()), None)
    node_id = operator.node_of(machine) if operator is not None and machine is not None else ""
    if operator is None or not node_id or not operator.can_spare(None, demoted=1):
        return None
    operator.spawn(_set_role(operator, node_id, "worker"))
    return no_undo


@operator_fault("transfer", "membership")
def _transfer(sim: Simulation, operator: Operator | None, rng: random.Random) -> Undo | None:
    """Transfer leadership to another manager."""
    machine = next((host for host in sim.running if host.is_leader()), None)
    if operator is None or machine is None:
        return None
    operator.spawn(operator.transfer_leadership(machine))
    return no_undo


@operator_fault("leave", "membership")
def _leave(sim: Simulation, operator: Operator | None, rng: random.Random) -> Undo | None:
    """Make a node leave and rejoin as a new node."""
    machines = (
        [host for host in operator.machines_by_node().values() if host.running]
        if operator is not None
        else []
    )
    if operator is None or not machines:
        return None
    machine = rng.choice(machines)
    if not operator.can_spare(machine) or "node" not in machine.program_state:
        return None
    operator.spawn(operator.leave(machine))
    return no_undo


@operator_fault("restart", "process")
def _restart(sim: Simulation, operator: Operator | None, rng: random.Random) -> Undo | None:
    """Stop a daemon gracefully and start it later, as in an upgrade."""
    machines = [host for host in sim.running if "node" in host.program_state]
    if operator is None or not machines:
        return None
    machine = rng.choice(machines)
    shutdown = operator.spawn(operator.stop_daemon(machine))
    return lambda: shutdown.add_done_callback(lambda _: machine.start())


@operator_fault("remove-node", "membership")
def _remove_node(sim: Simulation, operator: Operator | None, rng: random.Random) -> Undo | None:
    """Force-remove a running worker, which then rejoins as a new node."""
    found = _random_node(operator, rng, "worker") if operator is not None else None
    if operator is None or found is None:
        return None
    operator.spawn(_remove(operator, found[1], force=True))
    return no_undo


async def _remove(operator: Operator, node_id: str, *, force: bool) -> None:
    await operator.remove(node_id, force=force)


@operator_fault("remove-lost", "membership")
def _remove_lost(sim: Simulation, operator: Operator | None, rng: random.Random) -> Undo | None:
    """Remove a worker that is down but may come back."""
    if operator is None:
        return None
    lost = [
        node.id
        for node in operator.cluster.latest_state().nodes
        if node.status.state is NodeState.DOWN and node.view.role == "worker"
    ]
    if not lost:
        return None
    operator.spawn(_remove(operator, rng.choice(lost), force=False))
    return no_undo


@operator_fault("wipe", "membership")
def _wipe(sim: Simulation, operator: Operator | None, rng: random.Random) -> Undo | None:
    """Wipe a machine's disk, so that it rejoins as a new node."""
    machines = [host for host in sim.running if not host.disk_corrupted]
    if operator is None or not machines:
        return None
    machine = rng.choice(machines)
    if not operator.can_spare(machine):
        return None
    take_down(machine, power=True)
    operator.wipe(machine)
    return machine.start


@fault("amnesia", "disk")
def _amnesia(sim: Simulation, rng: random.Random) -> Undo | None:
    """Kill an agent and delete its local task state."""
    machines = [host for host in sim.running if "agent/tasks" in host.storage.live]
    if not machines:
        return None
    machine = rng.choice(machines)
    undo = take_down(machine, power=False)
    machine.storage.erase("agent/tasks")
    return undo
