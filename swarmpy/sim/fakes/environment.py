"""The simulation environment: machines, process lifecycle and violation reporting.

Everything is derived from one seed. The first violation ends the run.
"""

import errno
import random
from collections.abc import Awaitable, Callable
from typing import Any

from swarmpy.ports import NetworkPorts, Peer
from swarmpy.sim.fakes.disk import SimDisk, SimStorage
from swarmpy.sim.fakes.dns_records import SimDns
from swarmpy.sim.fakes.dockerd import Dockerd
from swarmpy.sim.fakes.engine import SimEngine
from swarmpy.sim.fakes.git import SimGit
from swarmpy.sim.fakes.kernel import MTU, Kernel
from swarmpy.sim.fakes.libnetwork import Libnetwork
from swarmpy.sim.fakes.notifications import SimMessenger
from swarmpy.sim.fakes.replication import SimReplicas
from swarmpy.sim.fakes.routes.acme import SimAcme
from swarmpy.sim.fakes.snapshots.files import SimFiles
from swarmpy.sim.fakes.snapshots.restic import SimRestic
from swarmpy.sim.fakes.sockets import SimSockets
from swarmpy.sim.fakes.transport import ANONYMOUS_PEER, SimTransport
from swarmpy.sim.fakes.volumes import VolumeStorage
from swarmpy.sim.fakes.wireguard import SimTunnel
from swarmpy.sim.runtime.clock import SimClock, SimEntropy
from swarmpy.sim.runtime.loop import Killed, Process, SimLoop, SimStop
from swarmpy.sim.runtime.network import SimNet
from swarmpy.sim.runtime.trace import Trace

PORT = 2377


class Violation(SimStop):
    """An invariant violation. `rule` names the invariant and `message` gives the details."""

    def __init__(self, rule: str, message: str) -> None:
        super().__init__(f"{rule}: {message}")
        self.rule = rule
        self.message = message


Program = Callable[["SimMachine"], Awaitable[None]]


class SimMachine:
    """A simulated host. Its disk, clock, Engine and kernel outlive the processes that run on it."""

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
        self.volumes = VolumeStorage()
        self.dockerd.on_volume_removed = lambda name: self.volumes.content.pop(name, None)
        self.snapshot_files = SimFiles()
        self.replicas: SimReplicas | None = None
        """Set by a scenario whose machines have DRBD."""
        self.kernel = Kernel(sim.loop, name, f"{sim.seed} kernel {name}", sim.trace, host, sim.report_crash)
        self.kernel.on_crash = self._crash_while_programming
        self.tunnel = SimTunnel(sim.net, lambda: self.host, sim.tunnels)
        Libnetwork(self.dockerd, self.kernel)
        self.secondary_address = ""
        """Address of a second interface, which has the default route but is unreachable from the cluster."""
        self.unplugged = False
        """Whether the primary interface currently has no address."""
        self.identity: Peer = ANONYMOUS_PEER
        """The transport identity. Kept across restarts unless the program sets it."""
        self.stopped_at: float | None = None
        """Time at which the process exited, or None while it is running."""
        self.incarnation = 0
        self.process: Process | None = None
        self.fatal_error = ""
        """The error that permanently prevents startup (a corrupt disk), or ""."""
        self.program_state: dict[str, Any] = {}
        """State that the running program exposes to the simulator. Empty while it is stopped."""
        self.crash_after: int | None = None
        """Number of disk operations until an injected power loss."""
        self.disk_corrupted = False
        """Whether durable data on the disk was corrupted."""
        self.has_broken_disk = False
        self.auto_restart = True
        """Whether the program is restarted when it exits."""
        self.restart_on_heal = True
        """Whether `Simulation.heal` starts this machine."""
        self._program = program
        self._powered_off = False

    # ------------------------------------------------------------ program dependencies

    @property
    def running(self) -> bool:
        """Whether the machine's process is alive."""
        return self.process is not None and self.process.alive

    def is_leader(self) -> bool:
        """Whether the running program considers itself the leader."""
        is_leader = self.program_state.get("leads")
        return self.running and is_leader is not None and bool(is_leader())

    def make_transport(self) -> SimTransport:
        """Create a transport for the current process."""
        assert self.process is not None
        transport = SimTransport(self.sim.net, self.host, self.process, self.identity)
        self.program_state.setdefault("wires", []).append(transport)
        return transport

    def make_disk(self) -> SimDisk:
        """Create a disk handle for the current process."""
        return SimDisk(self.storage, self.process, trace=self.sim.trace, hook=self._disk_hook)

    def make_engine(self) -> SimEngine:
        """Create an Engine client for the current process."""
        return SimEngine(self.dockerd, self.process)

    def make_sockets(self) -> SimSockets:
        """Create a view of the containers' listening sockets."""
        return SimSockets(self.dockerd)

    def make_network_ports(self) -> NetworkPorts:
        """Create the networking ports for the current process."""
        assert self.process is not None
        return self.kernel.ports(self.process)

    def make_entropy(self) -> SimEntropy:
        """Create a random source for the current process."""
        return SimEntropy(f"{self.sim.seed} entropy {self.name} {self.incarnation}")

    # ------------------------------------------------------------ lifecycle

    def start(self) -> None:
        """Power on if necessary and start the program, unless it is running or has failed permanently."""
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
        self.sim.trace.emit(self.name, f"started: incarnation={self.incarnation}")
        self.sim.loop.spawn(self.process, self._main(self.process))

    async def _main(self, process: Process) -> None:
        reason = "exited"
        try:
            await self._program(self)
        except Exception as error:
            if self.sim.is_fatal(error):
                self.fatal_error = str(error)
            elif not isinstance(error, self.sim.expected_errors):
                self.sim.report_crash(self.name, error)
            reason = f"exited: {type(error).__name__}: {error}"
        if process.alive:
            self.kill(reason=reason)
            self.sim.net.schedule(0.5, self._restart, self.incarnation)

    def _restart(self, incarnation: int) -> None:
        if self.auto_restart and self.incarnation == incarnation:
            self.start()

    def kill(self, *, power: bool = False, reason: str = "") -> None:
        """Kill the process without cleanup. With `power`, cut the machine's power and lose unsynced data."""
        sim = self.sim
        process = self.process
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
            self.tunnel.power_cut()
            self.dockerd.power_cut()
            if self.replicas is not None:
                self.replicas.power_cut()

    def break_disk(self, error: int = 0) -> None:
        """Make the whole disk fail with the errno, or else hang. The Engine and all copies are on it."""
        self.sim.trace.emit(self.name, f"disk broken: error={errno.errorcode.get(error, 'hangs')}")
        self.has_broken_disk = True
        self.storage.write_error = error
        self.storage.hangs = not error
        self.dockerd.hang()
        if self.replicas is not None:
            for key, copy in self.replicas.copies.items():
                copy.resource.store.hangs = not error
                if error:
                    self.replicas.fail_disk(key)

    def repair_disk(self) -> None:
        """Undo `break_disk`."""
        self.has_broken_disk = False
        self.storage.write_error = 0
        self.storage.hangs = False
        self.dockerd.unhang()
        if self.replicas is not None:
            for key in self.replicas.copies:
                self.replicas.repair_disk(key)

    def change_address(self, host: str) -> None:
        """Change the machine's address. The machine must be down."""
        self.host = host
        self.address = f"{host}:{PORT}"
        self.kernel.stack.underlay = {host: MTU}
        if self._powered_off:
            self.sim.net.powered_off.add(host)
        self.sim.trace.emit(self.name, f"address changed: host={host}")

    def _crash_while_programming(self) -> None:
        self.auto_restart = True
        self.kill(reason="killed while programming the network")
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
    """A set of machines, a network and an event loop, all derived from one seed."""

    def __init__(
        self,
        seed: int | str,
        *,
        max_time: float = 600.0,
        sink: Callable[[str], None] | None = None,
        trace_lines: int = 60,
    ) -> None:
        self.seed = seed
        self.loop = SimLoop(max_time=max_time)
        self.trace = Trace(lambda: self.loop.now, max_lines=trace_lines, sink=sink)
        self.net = SimNet(self.loop, f"{seed} net", self.trace)
        self.acme = SimAcme(SimClock(lambda: self.loop.now).now)
        self.messenger = SimMessenger()
        self.restic = SimRestic(lambda: (machine.volumes for machine in self.machines.values()))
        self.git = SimGit()
        self.dns = SimDns(self.make_rng("dns-provider"))
        self.tunnels: list[SimTunnel] = []
        self.fault_rng = self.make_rng("faults")
        self.machines: dict[str, SimMachine] = {}
        self.address_changes = 0
        """Number of machine address changes so far."""
        self.violation: Violation | None = None
        self.expected_errors: tuple[type[Exception], ...] = (OSError,)
        """Errors that injected faults can cause. A program may exit with them without a violation."""
        self.is_fatal: Callable[[Exception], bool] = lambda error: False
        """Whether a program that exited with this error must not be restarted."""

    def make_rng(self, label: str) -> random.Random:
        """Return an independent RNG for `label`. Drawing from it affects no other random choice."""
        return random.Random(f"{self.seed} {label}")  # noqa: S311  must be deterministic

    def add_machine(self, name: str, host: str, program: Program, role: str = "manager") -> SimMachine:
        """Add a stopped machine."""
        machine = self.machines[name] = SimMachine(self, name, host, program, role)
        return machine

    def with_role(self, role: str) -> list[SimMachine]:
        """Return the machines with `role`, in creation order."""
        return [machine for machine in self.machines.values() if machine.role == role]

    def heal(self) -> None:
        """Clear network, disk, kernel and Engine faults, and resume or start the machines."""
        self.net.heal_all()
        for machine in self.machines.values():
            machine.crash_after = None
            machine.storage.capacity = None
            machine.storage.failing_sync = 0
            if machine.storage.write_error or machine.storage.hangs:
                machine.repair_disk()
            machine.storage.latency = SimStorage.HEALTHY_LATENCY
            machine.kernel.heal()
            machine.dockerd.heal()
            if machine.process is not None and machine.process.paused:
                self.loop.resume(machine.process)
            if machine.restart_on_heal:
                machine.start()

    def report_violation(self, rule: str, message: str) -> None:
        """Record a violation and end the run after this loop iteration. Only the first one is kept."""
        if self.violation is None:
            self.violation = Violation(rule, message)
            self.trace.emit("!!!", f"{rule}: {message}")
            self.loop.stop_with(self.violation)

    def report_crash(self, name: str, error: BaseException) -> None:
        """Report an unexpected exception as a violation. `Killed` is ignored."""
        if isinstance(error, Killed):
            return
        self.loop.last_error = error
        self.report_violation("no-crash", f"{name} failed with {type(error).__name__}: {error}")

    @property
    def running(self) -> list[SimMachine]:
        """Machines with a live process, in creation order."""
        return [machine for machine in self.machines.values() if machine.running]
