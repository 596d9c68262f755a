"""Engine and container faults."""

import random

from swarmpy.sim.fakes.environment import Simulation
from swarmpy.sim.faults.base import Undo, fault, no_undo


@fault("engine-dies", "engine")
def _engine_dies(sim: Simulation, rng: random.Random) -> Undo | None:
    """Kill and restart an Engine; live-restore keeps its containers running."""
    daemon = rng.choice(list(sim.machines.values())).dockerd
    if not daemon.up:
        return None
    daemon.crash()
    return daemon.restart


@fault("engine-hangs", "engine")
def _engine_hangs(sim: Simulation, rng: random.Random) -> Undo | None:
    """Make an Engine accept requests without responding."""
    daemon = rng.choice(list(sim.machines.values())).dockerd
    daemon.hang()
    return daemon.unhang


@fault("events-lost", "engine")
def _events_lost(sim: Simulation, rng: random.Random) -> Undo | None:
    """Drop some or all of an Engine's events."""
    daemon = rng.choice(list(sim.machines.values())).dockerd
    daemon.event_loss_rate = rng.uniform(0.2, 1.0)

    def undo() -> None:
        daemon.event_loss_rate = 0.0

    return undo


@fault("slow-pull", "engine")
def _slow_pull(sim: Simulation, rng: random.Random) -> Undo | None:
    """Make image pulls take up to 10 s."""
    daemon = rng.choice(list(sim.machines.values())).dockerd
    daemon.pull_time = (1.0, 10.0)

    def undo() -> None:
        daemon.pull_time = (0.1, 1.0)

    return undo


@fault("start-refused", "engine")
def _start_refused(sim: Simulation, rng: random.Random) -> Undo | None:
    """Make some container starts fail on one Engine."""
    daemon = rng.choice(list(sim.machines.values())).dockerd
    daemon.start_failure_rate = rng.uniform(0.2, 1.0)

    def undo() -> None:
        daemon.start_failure_rate = 0.0

    return undo


@fault("container-dies", "engine")
def _container_dies(sim: Simulation, rng: random.Random) -> Undo | None:
    """Crash or OOM-kill a container."""
    running = [
        (machine.dockerd, container)
        for machine in sim.machines.values()
        for container in machine.dockerd.all_containers
        if container.state == "running"
    ]
    if not running:
        return None
    daemon, container = rng.choice(running)
    daemon.exit_container(container, rng.choice((0, 1, 137)), oom=rng.random() < 0.3)
    return no_undo


@fault("container-removed", "engine")
def _container_removed(sim: Simulation, rng: random.Random) -> Undo | None:
    """Remove a container directly through the Engine."""
    present = [
        (machine.dockerd, container)
        for machine in sim.machines.values()
        for container in machine.dockerd.all_containers
    ]
    if not present:
        return None
    daemon, container = rng.choice(present)
    container.removed_by_hand = True
    daemon.delete(container.id)
    return no_undo
