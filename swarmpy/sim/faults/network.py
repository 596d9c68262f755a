"""Data plane faults: kernel failures, drift, agent crashes during programming and address changes."""

import random
from collections.abc import Callable

from swarmpy.node import record
from swarmpy.sim.fakes.disk import SimDisk
from swarmpy.sim.fakes.environment import SimMachine, Simulation
from swarmpy.sim.fakes.netstack import DRIFTS
from swarmpy.sim.faults.base import Undo, fault, no_undo, take_down
from swarmpy.sim.runtime.network import LinkConditions


def _random_machine(sim: Simulation, rng: random.Random) -> SimMachine:
    return rng.choice(list(sim.machines.values()))


def _mark_disturbed(sim: Simulation, machine: SimMachine, undo: Callable[[], None] = no_undo) -> Undo:
    """Mark the machine's kernel as disturbed now, and again when the fault is undone."""
    machine.kernel.disturbed_at = sim.loop.now

    def end() -> None:
        undo()
        machine.kernel.disturbed_at = sim.loop.now

    return end


@fault("kernel-hangs", "fabric")
def _kernel_hangs(sim: Simulation, rng: random.Random) -> Undo | None:
    """Block a machine's system calls for links and rules."""
    machine = _random_machine(sim, rng)
    if rng.random() < 0.7:
        machine.kernel.stack.hang()
    if rng.random() < 0.7:
        machine.kernel.netfilter.hang()
    return _mark_disturbed(sim, machine, machine.kernel.heal)


@fault("kernel-refuses", "fabric")
def _kernel_refuses(sim: Simulation, rng: random.Random) -> Undo | None:
    """Fail some or all changes to links and rules."""
    machine = _random_machine(sim, rng)
    machine.kernel.stack.failure_rate = rng.choice((0.0, 0.2, 1.0))
    machine.kernel.netfilter.failure_rate = rng.choice((0.0, 0.2, 1.0))
    return _mark_disturbed(sim, machine, machine.kernel.heal)


@fault("rules-unsealed", "fabric")
def _rules_unsealed(sim: Simulation, rng: random.Random) -> Undo | None:
    """Apply rule changes but fail before writing their fingerprint."""
    machine = _random_machine(sim, rng)
    machine.kernel.netfilter.partial_failure_rate = rng.uniform(0.2, 1.0)
    return _mark_disturbed(sim, machine, machine.kernel.heal)


@fault("slow-rules", "fabric")
def _slow_rules(sim: Simulation, rng: random.Random) -> Undo | None:
    """Delay each rule change by up to 1 s."""
    machine = _random_machine(sim, rng)
    machine.kernel.netfilter.latency = (0.1, 1.0)
    return _mark_disturbed(sim, machine, machine.kernel.heal)


@fault("rules-flushed", "fabric")
def _rules_flushed(sim: Simulation, rng: random.Random) -> Undo | None:
    """Flush nftables in one container, in all containers or on the host."""
    machine = _random_machine(sim, rng)
    rules = machine.kernel.netfilter
    sandboxes = sorted(rules.sandboxes)
    if rng.random() < 0.5 or not sandboxes:
        rules.flush_mesh()
    flushed = sandboxes if rng.random() < 0.5 else sandboxes[:1]
    for path in flushed:
        rules.flush(path)
    _mark_disturbed(sim, machine)
    machine.kernel.flushed_at = sim.loop.now
    return no_undo


@fault("drift", "fabric")
def _drift(sim: Simulation, rng: random.Random) -> Undo | None:
    """Tamper with a link: set it down, change its MTU, detach it or delete it."""
    candidates = [
        (machine, namespace)
        for machine in sim.machines.values()
        for namespace in sorted(machine.kernel.stack.namespaces)
    ]
    if not candidates:
        return None
    host, netns = rng.choice(candidates)
    if not host.kernel.stack.inject_drift(netns, rng.choice(sorted(DRIFTS))):
        return None
    _mark_disturbed(sim, host)
    return no_undo


@fault("link-removed", "fabric")
def _link_removed(sim: Simulation, rng: random.Random) -> Undo | None:
    """Delete a container's veth pair, which cannot be recreated."""
    candidates = [
        (host, name)
        for host in sim.machines.values()
        for name, netns in sorted(host.kernel.stack.namespaces.items())
        if netns.ports
    ]
    if not candidates:
        return None
    machine, namespace = rng.choice(candidates)
    machine.kernel.stack.inject_drift(namespace, "port gone")
    _mark_disturbed(sim, machine)
    return no_undo


@fault("killed-programming", "fabric")
def _killed_programming(sim: Simulation, rng: random.Random) -> Undo | None:
    """Kill an agent between two steps of programming links."""
    running = sim.running
    if not running:
        return None
    machine = rng.choice(running)
    machine.kernel.crash_after = rng.randint(1, 12)

    def undo() -> None:
        machine.kernel.crash_after = None

    return undo


@fault("sessions-cut", "fabric")
def _sessions_cut(sim: Simulation, rng: random.Random) -> Undo | None:
    """Repeatedly reset one machine's connections and delay its inbound traffic."""
    machine = _random_machine(sim, rng)
    others = [other for other in sim.machines.values() if other is not machine]
    degraded = LinkConditions(latency=(0.01, 0.6), reset=0.1)
    for other in others:
        sim.net.links[other.host, machine.host] = degraded
        sim.net.reset(machine.host, other.host)

    def undo() -> None:
        for other in others:
            if sim.net.links.get((other.host, machine.host)) is degraded:
                del sim.net.links[other.host, machine.host]

    return undo


@fault("driver-away", "fabric")
def _driver_away(sim: Simulation, rng: random.Random) -> Undo | None:
    """Kill an agent and stop containers while its network driver is unavailable."""
    machine = _random_machine(sim, rng)
    undo = take_down(machine if machine.running else None, power=False)
    running = [
        container
        for container in machine.dockerd.all_containers
        if container.state == "running" and container.networks
    ]
    for container in running[:2]:
        machine.dockerd.exit_container(container, 1)
    return undo


@fault("address-change", "fabric")
def _address_change(sim: Simulation, rng: random.Random) -> Undo | None:
    """Reboot a worker with a new address, as DHCP might."""
    workers = [host for host in sim.with_role("worker") if host.running and not host.disk_corrupted]
    if not workers:
        return None
    machine = rng.choice(workers)
    node_record = record.load(SimDisk(machine.storage))
    if node_record is None or node_record.has_log:
        return None
    take_down(machine, power=True)
    sim.address_changes += 1
    machine.change_address(f"192.168.9.{sim.address_changes}")
    return machine.start
