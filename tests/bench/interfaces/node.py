"""The daemon, with the simulator's Engine, kernel and proxy. Raft, TLS, the API, SQLite and restic are real.

    python -m tests.bench.interfaces.node FOLDER ADDRESS

Each line of its input starts the daemon with a clock that is so many seconds behind, and SIGTERM stops it.
The containers and volumes outlast that. It prints a line whenever the daemon has stopped.
"""

import asyncio
import dataclasses
import logging
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from unittest.mock import patch

import uvloop
from aiohttp import web

from swarmpy import daemon
from swarmpy.adapters.clock import SystemClock
from swarmpy.adapters.prober import UdpProber
from swarmpy.api.context import ApiContext
from swarmpy.api.router import Route
from swarmpy.features.addresses.feature import Addresses
from swarmpy.features.checkpoints.feature import Checkpoints
from swarmpy.features.disks.adapter.resources import ProcResources
from swarmpy.features.disks.feature import DiskFailures, Disks
from swarmpy.features.disks.port import DiskPorts
from swarmpy.features.git.feature import Git
from swarmpy.features.history.feature import Charts
from swarmpy.features.memory.feature import Memory
from swarmpy.features.notifications.feature import Notifications
from swarmpy.features.oneoff.feature import OneOffs
from swarmpy.features.replication.feature import Replication
from swarmpy.features.routes.feature import Routes
from swarmpy.features.snapshots.feature import Snapshots
from swarmpy.features.wireguard.feature import WireGuard
from swarmpy.model import codec
from swarmpy.model.commands import RebalanceServices
from swarmpy.model.snapshots import DATA_DIRECTORY
from swarmpy.model.streams.volumes import LocalVolume, VolumeContainer
from swarmpy.node.dependencies import Interface
from swarmpy.node.feature import Feature
from swarmpy.plan.agent.tasks.container import TASK_LABEL
from swarmpy.plan.declaration import Admitted
from swarmpy.plan.releases import history
from swarmpy.plan.rules import Rules
from swarmpy.sim.fakes import checkpoints, git
from swarmpy.sim.fakes import engine as sim_engine
from swarmpy.sim.fakes.dependencies import SimDependencies
from swarmpy.sim.fakes.environment import SimMachine, Simulation
from swarmpy.sim.fakes.mounts import SimMounts
from swarmpy.sim.fakes.snapshots.restic import SimLiveVolumes
from swarmpy.sim.fakes.volumes import SimVolumes, _Staging, mounted_volumes
from swarmpy.sim.runtime.loop import Process
from swarmpy.state import serialization
from swarmpy.state.changes import Put
from tests.api.engine import FakeEngine

SIMULATED = (
    DiskFailures,
    Routes,
    Addresses,
    WireGuard,
    OneOffs,
    Replication,
    Checkpoints,
    Memory,
    Notifications,
    Git,
)
"""The features whose ports are the simulator's."""
FILE = "data"
"""The only file of a volume."""


class Loop(uvloop.Loop):
    """A real event loop on which the simulator's fakes can run."""

    @property
    def now(self) -> float:
        return self.time()

    def spawn(self, _process: Process | None, work) -> asyncio.Task:
        return self.create_task(work)


class PastClock(SystemClock):
    behind = 0

    def now(self) -> int:
        return time.time_ns() - self.behind


class Staging(_Staging):
    async def fill(self, write: Callable[[str], Awaitable[None]], entry: str) -> None:
        with tempfile.TemporaryDirectory() as folder:
            await write(folder)
            self.data = Path(folder, entry, FILE).read_bytes()


class Volumes(SimVolumes):
    """Volumes that restic can restore, and whose listing takes linear time."""

    async def find(self, name: str = "") -> list[LocalVolume]:
        self._users = defaultdict(list)
        for item in self._dockerd.containers.values():
            user = VolumeContainer(
                id=item.id, name=item.name, running=item.state == "running", task_id=item.labels[TASK_LABEL]
            )
            for mounted in mounted_volumes(item):
                self._users[mounted].append(user)
        return await super().find(name)

    def _containers(self, name: str) -> tuple[VolumeContainer, ...]:
        return tuple(self._users[name])

    @asynccontextmanager
    async def stage(self, size: int) -> AsyncIterator[Staging]:
        yield Staging(self._storage, self)


class LiveVolumes(SimLiveVolumes):
    """Copies that restic can read. The name of the machine is their folder."""

    async def update_copy(self, volume: LocalVolume, _progress: object = None) -> None:
        folder = Path(self.directory(volume, copy=True), DATA_DIRECTORY)
        folder.mkdir(parents=True, exist_ok=True)
        (folder / FILE).write_bytes(self._storage.content[volume.name])


class EmptyStorage:
    """An `EngineStorage` without images."""

    async def images(self, _cluster_id: str = "") -> list:
        return []

    async def identify(self, reference: str) -> tuple[str, int]:
        return reference, 0

    async def build_cache(self) -> list:
        return []


class Backdoor(Feature):
    """Lets the benchmark read the cluster state, and put objects into it."""

    _changes: tuple[Put, ...] = ()

    def rules(self) -> Rules:
        def amend(_now: int, _state: object, command: object, admitted: Admitted) -> Admitted:
            return (list(self._changes), admitted[1]) if isinstance(command, RebalanceServices) else admitted

        return Rules(amendments=(amend,))

    def api_handlers(self, api: ApiContext) -> Sequence[Backdoor]:
        self._api = api
        return [self]

    def routes(self) -> list[Route]:
        return [
            Route("GET", "/swarmpy/v1/bench/state", self.state),
            Route("GET", "/swarmpy/v1/bench/work", self.work),
            Route("POST", "/swarmpy/v1/bench/put", self.put),
        ]

    async def state(self, _request: web.Request) -> web.Response:
        return web.Response(body=serialization.save(await self._api.control().read_state()))

    async def work(self, _request: web.Request) -> web.Response:
        """List what is in progress."""
        state = await self._api.control().read_state()
        work = [f"release of {one.stack}" for one in history.running(state)]
        work += [
            f"snapshot {one.id}" for one in state.snapshots if not one.ended or one.retention == "pending"
        ]
        work += [f"node {one.hostname}" for one in state.nodes if one.status.state.name != "READY"]
        return web.json_response(work)

    async def put(self, request: web.Request) -> web.Response:
        """Commit the changes in place of those of a command that the benchmark does not send."""
        self._changes = codec.decode_any(tuple[Put, ...], await request.read())
        await self._api.control().submit(RebalanceServices(plans={}))
        return web.Response()


def dependencies(machine: SimMachine, folder: Path) -> type[daemon.SystemDependencies]:
    class Dependencies(daemon.SystemDependencies):
        def __init__(self, *arguments) -> None:
            super().__init__(*arguments)
            machine.process = Process(machine.name)
            fake = SimDependencies(machine, None, None)
            self.clock, self.engine, self.sockets = machine.clock, fake.engine, fake.sockets
            self.engine.close = lambda: asyncio.sleep(0)
            self.volumes = Volumes(machine.volumes, machine.dockerd)
            self.bind_sources, self.doctor, self.task_access = fake.bind_sources, None, None
            self.network = dataclasses.replace(fake.network, prober=UdpProber())
            simulated = {type(one): one for one in fake.features if isinstance(one, SIMULATED)}
            self.features = [*(simulated.get(type(one), one) for one in self.features), Backdoor()]
            live = LiveVolumes(
                str(folder / "copies"), machine.volumes, machine.dockerd, machine.sim.restic, set()
            )
            for feature in self.features:
                if isinstance(feature, Snapshots):
                    feature._live_volumes = lambda: live
                elif isinstance(feature, Charts):
                    feature._kernel = None
                    machine.program_state["records"] = feature._store
                elif isinstance(feature, Disks):
                    feature._ports = DiskPorts(ProcResources(folder), EmptyStorage())

        def make_mounts(self, node_id: str) -> SimMounts:
            return machine.program_state.setdefault("mounts", SimMounts())

        def wipe_mounts(self) -> None:
            machine.program_state.pop("mounts", None)

        def interfaces(self) -> Sequence[Interface]:
            return [Interface("eth0", machine.host)]

    return Dependencies


def make_machine(name: str, address: str) -> SimMachine:
    """Return a machine that does everything at once."""
    with patch("swarmpy.sim.fakes.environment.SimLoop", lambda **_: asyncio.get_running_loop()):
        sim = Simulation(name)
    sim.report_crash = lambda _name, error: logging.error("a fake has failed", exc_info=error)
    machine = sim.add_machine(name, address, None)
    engine = machine.dockerd
    machine.clock = engine.clock = PastClock()
    engine.latency = engine.start_time = engine.pull_time = (0, 0)
    machine.kernel.stack.latency = machine.kernel.netfilter.latency = (0, 0)
    sim_engine.GPUS_PER_MACHINE = 0
    engine.cpus, engine.memory = 64, 256 << 30
    sim.git.heads["main"] = "1" * 40
    git.LIST_SECONDS = git.CHECKOUT_SECONDS = checkpoints.LATENCY = 0
    sim.messenger.latency = defaultdict(float)
    return machine


async def run(folder: Path, address: str) -> None:
    machine = make_machine(folder.name, address)
    engine = FakeEngine(folder / "engine.sock")  # for the requests that the API passes on
    engine.api = "1.48"
    await engine.start()
    with patch.object(daemon, "SystemDependencies", dependencies(machine, folder)):
        while line := await asyncio.to_thread(sys.stdin.readline):
            machine.clock.behind = int(line) * 10**9
            await daemon.serve(folder / "state", folder / "api.sock", f"unix://{engine.path}")
            machine.kernel.on_process_exit()
            records = machine.program_state["records"]
            await records.run(partial(records.expire, 0))  # which closes the files, as an exit would
            print("stopped", flush=True)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    logging.getLogger("aiohttp.access").setLevel(logging.WARNING)
    with asyncio.Runner(loop_factory=Loop) as runner:
        runner.run(run(Path(sys.argv[1]), sys.argv[2]))
