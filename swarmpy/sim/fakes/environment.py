"""The stage: one simulated world, and the boxes (machines) on it.

What belongs here: building a world from a seed, starting and killing programs, ending the run at the first
violation. What does not: what the programs are (sim/scenarios/consensus.py, sim/scenarios/cluster.py), which faults there are (faults).
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from typing import Any

from swarmpy.ports import NetworkPorts, Peer
from swarmpy.sim.fakes.disk import SimDisk, SimStorage
from swarmpy.sim.fakes.dockerd import Dockerd
from swarmpy.sim.fakes.engine import SimEngine
from swarmpy.sim.fakes.kernel import MTU, Kernel
from swarmpy.sim.fakes.libnetwork import Libnetwork
from swarmpy.sim.fakes.sockets import SimSockets
from swarmpy.sim.fakes.transport import ANONYMOUS_PEER, SimTransport
from swarmpy.sim.runtime.clock import SimClock, SimEntropy
from swarmpy.sim.runtime.loop import Killed, Process, SimLoop, SimStop
from swarmpy.sim.runtime.network import SimNet
from swarmpy.sim.runtime.trace import Trace

PORT = 2377


class Violation(SimStop):
    """An invariant does not hold: `rule` is its name, the text a sentence."""

    def __init__(self, rule: str, message: str) -> None:
        super().__init__(f"{rule}: {message}")
        self.rule = rule
        self.message = message


Program = Callable[["SimMachine"], Awaitable[None]]


class SimMachine:
    """A machine: its disk, clock, Engine and kernel outlive the programs that run on it."""

    def __init__(self, sim: Simulation, name: str, host: str, program: Program, role: str) -> None:
        self.sim = sim
        self.name = name
        self.role = role
        self.host = host
        self.address = f"{host}:{PORT}"
        rng = sim.make_rng(f"box {name}")
        self.clock = SimClock(lambda: sim.loop.now, skew=rng.randint(-(10**9), 10**9))
        self.storage = SimStorage(f"{sim.seed} disk {name}")
        self.dockerd = Dockerd(sim.loop, name, f"{sim.seed} engine {name}", self.clock, sim.trace)
        self.kernel = Kernel(sim.loop, name, f"{sim.seed} kernel {name}", sim.trace, host,
                             sim.report_crash)  # fmt: skip
        self.kernel.on_crash = self._crash_while_programming
        Libnetwork(self.dockerd, self.kernel)
        self.secondary_address = ""
        """The address of a second interface, with the default route. Nobody of the cluster gets there."""
        self.unplugged = False
        """Whether the usual interface has no address at the moment."""
        self.identity: Peer = ANONYMOUS_PEER
        """What its wire says it is; kept across lives where the program does not set it."""
        self.stopped_at: float | None = None
        """When its program ended; None while one runs."""
        self.incarnation = 0
        self.process: Process | None = None
        self.fatal_error = ""
        """Why its program refuses to start for good (damaged disk); "" while it does not."""
        self.program_state: dict[str, Any] = {}
        """What the present program shows of itself; empty when none runs."""
        self.crash_after: int | None = None
        """Power cut after so many more disk operations."""
        self.disk_corrupted = False
        """Whether its disk was damaged beyond what a disk promises."""
        self.auto_restart = True
        """Whether it is started again when its program ends."""
        self.restart_on_heal = True
        """Whether it is part of the world that has to be whole again at the end."""
        self._program = program
        self._powered_off = False

    # ------------------------------------------------------------ what the program gets

    @property
    def running(self) -> bool:
        """Whether a program lives on it."""
        return self.process is not None and self.process.alive

    def is_leader(self) -> bool:
        """Whether its program says that it leads."""
        is_leader = self.program_state.get("leads")
        return self.running and is_leader is not None and bool(is_leader())

    def make_transport(self) -> SimTransport:
        """The wire of the present life."""
        assert self.process is not None
        transport = SimTransport(self.sim.net, self.host, self.process, self.identity)
        self.program_state.setdefault("wires", []).append(transport)
        return transport

    def make_disk(self) -> SimDisk:
        """The disk of the present life."""
        return SimDisk(self.storage, self.process, trace=self.sim.trace, hook=self._disk_hook)

    def make_engine(self) -> SimEngine:
        """The Engine's client of the present life."""
        return SimEngine(self.dockerd, self.process)

    def make_sockets(self) -> SimSockets:
        """What can be seen of its containers' sockets."""
        return SimSockets(self.dockerd)

    def make_network_ports(self) -> NetworkPorts:
        """The ports of the network of the present life."""
        assert self.process is not None
        return self.kernel.ports(self.process)

    def make_entropy(self) -> SimEntropy:
        """Random numbers of the present life."""
        return SimEntropy(f"{self.sim.seed} entropy {self.name} {self.incarnation}")

    # ------------------------------------------------------------ life and death

    def start(self) -> None:
        """Power on, if need be, and start the program; a running one stays."""
        if self.running or self.fatal_error:
            return
        if self._powered_off:
            self._powered_off = False
            self.sim.net.powered_off.discard(self.host)
        self.auto_restart = True
        self.incarnation += 1
        self.stopped_at = None
        self.process = Process(self.name, self.incarnation)
        self.program_state = {}
        self.sim.trace.emit(self.name, f"starts (life {self.incarnation})")
        self.sim.loop.spawn(self.process, self._main(self.process))

    async def _main(self, process: Process) -> None:
        reason = "ends"
        try:
            await self._program(self)
        except Exception as error:
            if self.sim.is_fatal(error):
                self.fatal_error = str(error)
            elif not isinstance(error, self.sim.expected_errors):
                self.sim.report_crash(self.name, error)
            reason = f"ends: {type(error).__name__}: {error}"
        if process.alive:
            self.kill(reason=reason)
            self.sim.net.schedule(0.5, self._restart, self.incarnation)

    def _restart(self, incarnation: int) -> None:
        if self.auto_restart and self.incarnation == incarnation:
            self.start()

    def kill(self, *, power: bool = False, reason: str = "") -> None:
        """End the program without a goodbye. `power`: the whole machine goes down, and with it whatever
        the disk did not sync."""
        sim, process = self.sim, self.process
        if self.stopped_at is None:
            self.stopped_at = sim.loop.now
        if process is not None and process.alive:
            sim.trace.emit(self.name, reason or ("power cut" if power else "killed"))
            sim.loop.kill(process)
            self.kernel.on_process_exit()
            if power:
                sim.net.powered_off.add(self.host)
            for transport in self.program_state.get("wires", ()):
                transport.shut_down("the process died")
        self.program_state = {}
        if power:
            self._powered_off = True
            self.clock.reboot()
            sim.net.powered_off.add(self.host)
            self.storage.power_cut()
            self.kernel.power_cut()
            self.dockerd.power_cut()

    def change_address(self, host: str) -> None:
        """It comes up with another address; it has to be down."""
        self.host, self.address = host, f"{host}:{PORT}"
        self.kernel.stack.underlay = {host: MTU}
        if self._powered_off:
            self.sim.net.powered_off.add(host)
        self.sim.trace.emit(self.name, f"has the address {host} from now on")

    def _crash_while_programming(self) -> None:
        self.auto_restart = True
        self.kill(reason="killed while it programs the network")
        self.sim.net.schedule(self.sim.fault_rng.uniform(0.2, 2.0), self._restart, self.incarnation)

    def _disk_hook(self, operation: str, path: str) -> None:
        if self.crash_after is None:
            return
        self.crash_after -= 1
        if self.crash_after > 0:
            return
        self.crash_after = None
        self.auto_restart = True
        self.kill(power=True, reason=f"power cut {operation} of {path}")
        self.sim.net.schedule(self.sim.fault_rng.uniform(0.2, 2.0), self._restart, self.incarnation)
        raise Killed


class Simulation:
    """A world with one seed."""

    def __init__(self, seed: int | str, *, max_time: float = 600.0, sink: Callable[[str], None] | None = None,
                 trace_lines: int = 60) -> None:  # fmt: skip
        self.seed = seed
        self.loop = SimLoop(max_time=max_time)
        self.trace = Trace(lambda: self.loop.now, max_lines=trace_lines, sink=sink)
        self.net = SimNet(self.loop, f"{seed} net", self.trace)
        self.fault_rng = self.make_rng("faults")
        self.machines: dict[str, SimMachine] = {}
        self.address_changes = 0
        """How often a machine came up with another address."""
        self.violation: Violation | None = None
        self.expected_errors: tuple[type[Exception], ...] = (OSError,)
        """Errors with which a program may end: the world's fault, not its own."""
        self.is_fatal: Callable[[Exception], bool] = lambda error: False
        """Whether a program that ended so must not be started again."""

    def make_rng(self, label: str) -> random.Random:
        """Random numbers for one purpose: drawing more of them changes nothing elsewhere."""
        return random.Random(f"{self.seed} {label}")  # noqa: S311  a simulation must be repeatable

    def add_machine(self, name: str, host: str, program: Program, role: str = "manager") -> SimMachine:
        """A new machine, not started."""
        machine = self.machines[name] = SimMachine(self, name, host, program, role)
        return machine

    def with_role(self, role: str) -> list[SimMachine]:
        """All boxes of a kind, in order."""
        return [machine for machine in self.machines.values() if machine.role == role]

    def heal(self) -> None:
        """End every misfortune: links, disks, clocks and Engines work, every machine runs."""
        self.net.heal_all()
        for machine in self.machines.values():
            machine.crash_after = None
            machine.storage.capacity, machine.storage.failing_sync = None, 0
            machine.storage.latency = SimStorage.HEALTHY_LATENCY
            machine.kernel.heal()
            machine.dockerd.heal()
            if machine.process is not None and machine.process.paused:
                self.loop.resume(machine.process)
            if machine.restart_on_heal:
                machine.start()

    def report_violation(self, rule: str, message: str) -> None:
        """An invariant is broken: the run ends after the present turn; the first one counts."""
        if self.violation is None:
            self.violation = Violation(rule, message)
            self.trace.emit("!!!", f"{rule}: {message}")
            self.loop.stop_with(self.violation)

    def report_crash(self, name: str, error: BaseException) -> None:
        """A program raised what honest programs do not raise. That it was killed in the middle of what it was
        asked is no fault of it."""
        if isinstance(error, Killed):
            return
        self.loop.last_error = error
        self.report_violation("no-crash", f"{name} failed with {type(error).__name__}: {error}")

    @property
    def running(self) -> list[SimMachine]:
        """Boxes whose program lives, in order."""
        return [machine for machine in self.machines.values() if machine.running]
