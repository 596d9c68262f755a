"""The fault registry, and the network, process, disk and clock faults.

A fault is a function that injects a failure and returns a function that reverts it.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass

from swarmpy.sim.fakes.environment import SimMachine, Simulation
from swarmpy.sim.runtime.loop import Process
from swarmpy.sim.runtime.network import LinkConditions
from swarmpy.sim.workloads.operator import Operator

Undo = Callable[[], None]
Inject = Callable[[Simulation, random.Random], Undo | None]
"""Injects a fault and returns the function that reverts it, or None if the fault does not apply now."""
InjectWithOperator = Callable[[Simulation, Operator | None, random.Random], Undo | None]
"""Like `Inject`, with the cluster's operator. The consensus scenario has none."""


def no_undo() -> None:
    """Do nothing: the undo function of one-shot faults."""


def _combine(undos: list[Undo]) -> Undo:
    def undo_all() -> None:
        for undo in undos:
            undo()

    return undo_all


@dataclass(frozen=True, slots=True)
class Fault:
    """A kind of fault. `group` is network, process, disk, clock, engine, membership or fabric."""

    name: str
    group: str
    description: str
    inject: InjectWithOperator


REGISTRY: dict[str, Fault] = {}


def fault(name: str, group: str) -> Callable[[Inject], Fault]:
    """Register the decorated function as a fault. `sim --list` prints its docstring."""

    def register(inject: Inject) -> Fault:
        return _register(name, group, inject.__doc__, lambda sim, _operator, rng: inject(sim, rng))

    return register


def operator_fault(name: str, group: str) -> Callable[[InjectWithOperator], Fault]:
    """Like `fault`, for a function that also takes the cluster's operator."""
    return lambda inject: _register(name, group, inject.__doc__, inject)


def _register(name: str, group: str, doc: str | None, inject: InjectWithOperator) -> Fault:
    REGISTRY[name] = Fault(name, group, (doc or name).strip().rstrip("."), inject)
    return REGISTRY[name]


def _random_running_machine(sim: Simulation, rng: random.Random, *, role: str = "") -> SimMachine | None:
    """Return a random running machine, optionally with `role`."""
    machines = [machine for machine in sim.running if machine.role == (role or machine.role)]
    return rng.choice(machines) if machines else None


def _find_leader(sim: Simulation) -> SimMachine | None:
    return next((machine for machine in sim.running if machine.is_leader()), None)


# ---------------------------------------------------------------- network


@fault("partition", "network")
def _partition(sim: Simulation, rng: random.Random) -> Undo | None:
    """Split the machines into two groups that cannot reach each other."""
    hosts = [machine.host for machine in sim.machines.values()]
    rng.shuffle(hosts)
    split = rng.randint(1, max(1, len(hosts) - 1))
    return sim.net.partition(hosts[:split], hosts[split:])


@fault("one-way", "network")
def _one_way(sim: Simulation, rng: random.Random) -> Undo | None:
    """Block all inbound or all outbound traffic of one machine."""
    machine = rng.choice(list(sim.machines.values()))
    others = [other.host for other in sim.machines.values() if other is not machine]
    if rng.random() < 0.5:
        return sim.net.partition([machine.host], others, symmetric=False)
    return sim.net.partition(others, [machine.host], symmetric=False)


@fault("bridge", "network")
def _bridge(sim: Simulation, rng: random.Random) -> Undo | None:
    """Split the managers into two halves, with one manager that reaches both."""
    hosts = [machine.host for machine in sim.with_role("manager")]
    rng.shuffle(hosts)
    rest = hosts[1:]
    return sim.net.partition(rest[: len(rest) // 2], rest[len(rest) // 2 :])


@fault("cut-pair", "network")
def _cut_pair(sim: Simulation, rng: random.Random) -> Undo | None:
    """Block traffic between two machines only."""
    if len(sim.machines) < 2:
        return None
    one, other = rng.sample(list(sim.machines.values()), 2)
    return sim.net.partition([one.host], [other.host])


@fault("isolate-leader", "network")
def _isolate_leader(sim: Simulation, rng: random.Random) -> Undo | None:
    """Isolate the leader from all other machines."""
    machine = _find_leader(sim)
    if machine is None:
        return None
    return sim.net.partition([machine.host], [other.host for other in sim.machines.values()])


@fault("swizzle", "network")
def _swizzle(sim: Simulation, rng: random.Random) -> Undo | None:
    """Isolate the machines one by one and reconnect them in a different order."""
    machines = list(sim.machines.values())
    rng.shuffle(machines)
    undos: list[Undo] = []
    order = list(range(len(machines)))
    rng.shuffle(order)
    all_hosts = [machine.host for machine in machines]

    def isolate(index: int) -> None:
        undo = sim.net.partition([machines[index].host], all_hosts)
        undos.append(undo)
        sim.net.schedule(0.2 + 0.3 * order[index], undo)

    for position in range(len(machines)):
        sim.net.schedule(0.15 * position, isolate, position)
    return _combine(undos)


@fault("slow-net", "network")
def _slow_net(sim: Simulation, rng: random.Random) -> Undo | None:
    """Delay all messages by up to 0.5 s."""
    return _set_default_conditions(sim, LinkConditions(latency=(0.001, rng.uniform(0.05, 0.5))))


@fault("slow-link", "network")
def _slow_link(sim: Simulation, rng: random.Random) -> Undo | None:
    """Delay messages from one machine to another by up to 1 s."""
    if len(sim.machines) < 2:
        return None
    one, other = rng.sample(list(sim.machines.values()), 2)
    sim.net.links[one.host, other.host] = LinkConditions(latency=(0.05, rng.uniform(0.1, 1.0)))

    def undo() -> None:
        sim.net.links.pop((one.host, other.host), None)

    return undo


@fault("loss", "network")
def _loss(sim: Simulation, rng: random.Random) -> Undo | None:
    """Drop packets, causing retransmissions."""
    return _set_default_conditions(sim, LinkConditions(loss=rng.uniform(0.01, 0.3)))


@fault("resets", "network")
def _resets(sim: Simulation, rng: random.Random) -> Undo | None:
    """Reset connections at random while messages are in flight."""
    return _set_default_conditions(sim, LinkConditions(reset=rng.uniform(0.005, 0.05)))


@fault("reset-all", "network")
def _reset_all(sim: Simulation, rng: random.Random) -> Undo | None:
    """Reset all connections of one machine."""
    machine = rng.choice(list(sim.machines.values()))
    for other in sim.machines.values():
        sim.net.reset(machine.host, other.host)
    return no_undo


@fault("duplicates", "network")
def _duplicates(sim: Simulation, rng: random.Random) -> Undo | None:
    """Deliver some requests twice."""
    return _set_default_conditions(sim, LinkConditions(duplicate=rng.uniform(0.1, 0.5)))


def _set_default_conditions(sim: Simulation, conditions: LinkConditions) -> Undo:
    sim.net.default_conditions = conditions

    def undo() -> None:
        if sim.net.default_conditions is conditions:
            sim.net.default_conditions = LinkConditions()

    return undo


# ---------------------------------------------------------------- processes


@fault("kill", "process")
def _kill(sim: Simulation, rng: random.Random) -> Undo | None:
    """Kill a random process without cleanup."""
    return take_down(_random_running_machine(sim, rng), power=False)


@fault("kill-leader", "process")
def _kill_leader(sim: Simulation, rng: random.Random) -> Undo | None:
    """Kill the leader's process."""
    return take_down(_find_leader(sim), power=False)


@fault("power-cut", "process")
def _power_cut(sim: Simulation, rng: random.Random) -> Undo | None:
    """Cut power to a machine, losing unsynced data."""
    return take_down(_random_running_machine(sim, rng), power=True)


@fault("blackout", "process")
def _blackout(sim: Simulation, rng: random.Random) -> Undo | None:
    """Cut power to all managers at once."""
    undos = [take_down(machine, power=True) for machine in sim.with_role("manager") if machine.running]
    return _combine([undo for undo in undos if undo is not None])


def take_down(machine: SimMachine | None, *, power: bool) -> Undo | None:
    """Kill the machine's process, or cut its power. It stays down until the fault is undone."""
    if machine is None:
        return None
    machine.auto_restart = False
    machine.kill(power=power)
    return machine.start


@fault("pause", "process")
def _pause(sim: Simulation, rng: random.Random) -> Undo | None:
    """Suspend a process, leaving its connections open."""
    machine = _random_running_machine(sim, rng)
    if machine is None or machine.process is None or machine.process.paused:
        return None
    process = machine.process
    sim.loop.pause(process)
    return lambda: sim.loop.resume(process)


@fault("pause-leader", "process")
def _pause_leader(sim: Simulation, rng: random.Random) -> Undo | None:
    """Suspend the leader's process, leaving its connections open."""
    machine = _find_leader(sim)
    if machine is None or machine.process is None or machine.process.paused:
        return None
    process = machine.process
    sim.loop.pause(process)
    return lambda: sim.loop.resume(process)


def starve(sim: Simulation, process: Process, rng: random.Random) -> Undo:
    """Let a process run for only milliseconds every few seconds, as on a machine that is out of memory."""
    longest_pause = rng.choice((1.5, 3.0, 8.0))
    is_starved = True

    def pause() -> None:
        if is_starved:
            sim.loop.pause(process)
            sim.net.schedule(rng.uniform(0.5, longest_pause), resume)

    def resume() -> None:
        if is_starved:
            sim.loop.resume(process)
            sim.net.schedule(rng.uniform(0.001, 0.02), pause)

    def undo() -> None:
        nonlocal is_starved
        is_starved = False
        sim.loop.resume(process)

    pause()
    return undo


# ---------------------------------------------------------------- disks


@fault("crash-point", "disk")
def _crash_point(sim: Simulation, rng: random.Random) -> Undo | None:
    """Cut power before or after one of the next disk operations."""
    machine = _random_running_machine(sim, rng)
    if machine is None:
        return None
    machine.crash_after = rng.randint(1, 40)

    def undo() -> None:
        machine.crash_after = None

    return undo


@fault("slow-disk", "disk")
def _slow_disk(sim: Simulation, rng: random.Random) -> Undo | None:
    """Delay one machine's disk writes by up to 1 s."""
    machine = rng.choice(list(sim.machines.values()))
    machine.storage.latency = (0.01, rng.uniform(0.05, 1.0))

    def undo() -> None:
        machine.storage.latency = machine.storage.HEALTHY_LATENCY

    return undo


@fault("full-disk", "disk")
def _full_disk(sim: Simulation, rng: random.Random) -> Undo | None:
    """Fill a machine's disk."""
    machine = rng.choice(list(sim.machines.values()))
    machine.storage.capacity = machine.storage.used + rng.randint(0, 4000)

    def undo() -> None:
        machine.storage.capacity = None

    return undo


@fault("sync-error", "disk")
def _sync_error(sim: Simulation, rng: random.Random) -> Undo | None:
    """Fail a sync, so that its data is lost at the next power cut."""
    machine = rng.choice(list(sim.machines.values()))
    machine.storage.failing_sync = rng.randint(1, 2)

    def undo() -> None:
        machine.storage.failing_sync = 0

    return undo


@operator_fault("bit-rot", "disk")
def _bit_rot(sim: Simulation, operator: Operator | None, rng: random.Random) -> Undo | None:
    """Stop a manager and flip a bit on its disk, if quorum can survive that."""
    machine = _random_running_machine(sim, rng, role="manager")
    if machine is None or machine.disk_corrupted or not _can_spare(sim, operator, machine):
        return None
    take_down(machine, power=False)
    files = [path for path in sorted(machine.storage.live) if machine.storage.live[path].data]
    if files:
        path = rng.choice(files)
        offset = rng.randrange(len(machine.storage.live[path].data))
        machine.storage.flip_bits(path, offset, 1 << rng.randrange(8))
        machine.disk_corrupted = True  # cleared if the node starts successfully anyway
        sim.trace.emit(machine.name, f"bit flipped: path={path} offset={offset}")
    return machine.start


def _can_spare(sim: Simulation, operator: Operator | None, machine: SimMachine) -> bool:
    if operator is not None:
        return operator.can_spare(machine)
    # Count voters, not machines: some machines are still learners and others have been removed.
    leader = next((item for item in sim.running if item.is_leader()), None)
    if leader is None:
        return False
    voters = {member.id for member in leader.program_state["log"].status().members if member.voter}
    damaged = {item.name for item in sim.with_role("manager") if item.disk_corrupted or item.fatal_error} | {
        machine.name
    }
    return len(damaged & voters) * 2 < len(voters)


# ---------------------------------------------------------------- clocks


@fault("clock-jump", "clock")
def _clock_jump(sim: Simulation, rng: random.Random) -> Undo | None:
    """Step a wall clock forward or back by up to an hour."""
    machine = rng.choice(list(sim.machines.values()))
    offset = rng.randint(-3600, 3600) * 10**9
    machine.clock.jump(offset)
    return lambda: machine.clock.jump(-offset)


@fault("clock-drift", "clock")
def _clock_drift(sim: Simulation, rng: random.Random) -> Undo | None:
    """Make a machine's clocks run up to 10% fast or slow."""
    machine = rng.choice(list(sim.machines.values()))
    machine.clock.set_drift(rng.uniform(-0.1, 0.1))
    return lambda: machine.clock.set_drift(0.0)
