"""Two nodes for the contract of `Replicas`, on the model or on one real kernel, and the steps that tests share."""

import asyncio
import os
import shutil
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest

from swarmpy.features.replication.adapter.host import DrbdHost
from swarmpy.features.replication.adapter.replicas import DrbdReplicas
from swarmpy.model.drbd import Link
from swarmpy.ports import EngineError
from swarmpy.sim.fakes.drbd import Drbd, Timing
from swarmpy.sim.fakes.replication import SimReplicas
from swarmpy.sim.fakes.volumes import VolumeStorage

ID = "r1"
VOLUME = "data"
PORT = 11000
ADDRESSES = {"a": "127.0.0.2", "b": "127.0.0.3"}
REAL = os.environ.get("SWARMPY_DRBD") == "real"
SIZE = 16 << 20
A_WHILE = 0.5 if REAL else 0.1


class Side:
    """One node. A volume's content is one byte string."""

    def __init__(self, name: str) -> None:
        self.name = name

    def link(self, secret: str = "secret") -> Link:
        [peer] = [address for name, address in ADDRESSES.items() if name != self.name]
        return Link(local=ADDRESSES[self.name], peer=peer, port=PORT, secret=secret)


class FakeSide(Side):
    def __init__(self, name: str, drbd: Drbd, partitioned: set[str]) -> None:
        super().__init__(name)
        self._volumes = VolumeStorage()
        self._containers: set[str] = set()
        self._partitioned = partitioned
        self.replicas = SimReplicas(
            drbd, self._volumes, self._containers.__contains__, self._containers.discard
        )
        self.host = self.replicas

    async def write(self, data: bytes) -> bool:
        return await self.replicas.write(ID, data)

    def read(self) -> bytes:
        return self._volumes.content.get(VOLUME, b"")

    def put_plain(self, data: bytes) -> None:
        self._volumes.content[VOLUME] = data

    async def start_container(self) -> None:
        self._containers.add(VOLUME)

    async def container_ends(self) -> bool:
        return not self._containers

    def break_disk(self) -> None:
        self.replicas.fail_disk(ID)

    def repair_disk(self) -> None:
        self.replicas.repair_disk(ID)

    def isolate(self) -> None:
        self._partitioned.add(self.name)

    async def restart_daemon(self) -> None:
        await self.replicas.close()


class _Directories:
    """Answers the adapter's requests to the Engine with plain directories. The whole nodes have a real one."""

    def __init__(self, root: Path) -> None:
        self._root = root

    async def request(self, method, path, body=None, query=None):
        if path == "/info":
            return {"DockerRootDir": str(self._root)}
        if path == "/containers/json":
            return []
        directory = self._root / "volumes" / (body["Name"] if body else path.rpartition("/")[2]) / "_data"
        if method == "POST":
            directory.mkdir(parents=True, exist_ok=True)
        if not directory.exists():
            raise EngineError("no such volume", missing=True)
        if method == "DELETE":
            shutil.rmtree(directory.parent)
        return {"Driver": "local", "Mountpoint": str(directory)}


class RealSide(Side):
    _FAULTS = Path("/sys/module/drbd/parameters")
    _DROP = ("INPUT", "-p", "tcp", "-j", "DROP")

    def __init__(self, name: str, root: Path) -> None:
        super().__init__(name)
        self.root = root
        self.directory = root / "volumes" / VOLUME / "_data"
        self._container = None
        self._isolated = False
        (root / "mnt").mkdir(parents=True)
        self.host = DrbdHost(_Directories(root), root / "state")
        self._start_daemon()

    def _start_daemon(self) -> None:
        # Debian's User-mode Linux has no nftables for IP. test_replica_firewall.py covers the firewall.
        self.replicas = DrbdReplicas(
            _Directories(self.root), self.root / "state", name=f"test{self.name}", protect=lambda *_: None
        )

    async def _in_container(self, script: str) -> asyncio.subprocess.Process:
        script = f"mount --bind {self.directory} {self.root}/mnt && cd {self.root}/mnt && {script}"
        pipe = asyncio.subprocess.PIPE
        return await asyncio.create_subprocess_exec(
            "unshare", "--mount", "sh", "-c", script, stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL
        )

    async def write(self, data: bytes) -> bool:
        process = await self._in_container("exec dd of=file oflag=append conv=notrunc,fsync")
        await process.communicate(data)
        return process.returncode == 0

    def read(self) -> bytes:
        path = self.directory / "file"
        return path.read_bytes() if path.exists() else b""

    def put_plain(self, data: bytes) -> None:
        self.directory.mkdir(parents=True, exist_ok=True)
        (self.directory / "file").write_bytes(data)

    async def start_container(self) -> None:
        self._container = await self._in_container("echo && exec sleep 1000")
        await self._container.stdout.readline()

    async def container_ends(self) -> bool:
        await self._container.communicate()
        return True

    def break_disk(self) -> None:
        """Use DRBD's fault injection, whose mask of minors wraps around at 32."""
        minor = self.replicas._resources.minor(ID)
        for name, value in (("fault_devs", 1 << minor % 32), ("enable_faults", 63), ("fault_rate", 100)):
            (self._FAULTS / name).write_text(str(value))

    def repair_disk(self) -> None:
        with suppress(FileNotFoundError):
            (self._FAULTS / "fault_rate").write_text("0")

    def isolate(self) -> None:
        subprocess.run(["iptables-legacy", "-I", *self._DROP], check=True)
        self._isolated = True

    async def restart_daemon(self) -> None:
        await self.replicas.close()
        self._start_daemon()

    async def tidy(self) -> None:
        self.repair_disk()
        if self._isolated:
            subprocess.run(["iptables-legacy", "-D", *self._DROP], check=True)
        if ID in await self.replicas.observe():
            await self.replicas.abandon(ID)
            await self.replicas.remove(ID)
        await self.replicas.close()


@asynccontextmanager
async def fake_pair() -> AsyncIterator[tuple[FakeSide, FakeSide]]:
    partitioned: set[str] = set()
    drbd = Drbd(lambda *_: not partitioned, Timing(tick=0.005, timeout=0.05, resync=0.02))
    running = asyncio.create_task(drbd.run())
    try:
        yield FakeSide("a", drbd, partitioned), FakeSide("b", drbd, partitioned)
    finally:
        running.cancel()


def mount_disk(directory: Path, sector_size: int = 512) -> None:
    """Mount a new ext4 file system, whose image is beside the directory."""
    directory.mkdir()
    image = directory.with_suffix(".img")
    zeroed = "assume_storage_prezeroed=1"
    subprocess.run(["mkfs.ext4", "-q", "-E", zeroed, image, "1G"], check=True, stdout=subprocess.DEVNULL)
    attach = ["losetup", "--find", "--show", f"--sector-size={sector_size}", image]
    device = subprocess.check_output(attach, text=True).strip()
    subprocess.run(["mount", "-o", "noinit_itable", device, directory], check=True)
    subprocess.run(["losetup", "--detach", device], check=True)  # takes effect when it is unmounted


@asynccontextmanager
async def real_pair(directory: Path) -> AsyncIterator[tuple[RealSide, RealSide]]:
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=2G", "disk", directory], check=True)
    for name in ADDRESSES:
        mount_disk(directory / name)
    sides = RealSide("a", directory / "a"), RealSide("b", directory / "b")
    try:
        yield sides
    finally:
        for side in sides:
            await side.tidy()
    for image in directory.glob("*.img"):
        subprocess.run(["umount", image.with_suffix("")], check=True)
    assert not list(Path("/sys/block").glob("loop*/loop")), "a loop device was left behind"
    subprocess.run(["umount", directory], check=True)


@pytest.fixture
async def pair(tmp_path):
    async with real_pair(tmp_path) if REAL else fake_pair() as sides:
        yield sides


async def state(side):
    return (await side.replicas.observe())[ID]


async def until(side, condition):
    """Wait for a state without polling, which also tests `changed`."""
    device = None
    try:
        async with asyncio.timeout(60):
            while not condition(device := await state(side)):
                await side.replicas.changed()
    except TimeoutError:
        pytest.fail(f"node {side.name} stays at {device}")
    return device


async def in_sync(*sides):
    for side in sides:
        await until(side, lambda device: device.in_sync)


async def join(side, secret="secret", *, discard=False):
    await side.replicas.create(ID, VOLUME, SIZE)
    await side.replicas.attach(ID)
    await side.replicas.connect(ID, side.link(secret), discard=discard)


async def formatted(a, b):
    await join(a)
    await join(b)
    await until(a, lambda device: device.connected)
    await a.replicas.initialize(ID)
    await in_sync(a, b)
    await a.replicas.promote(ID)
    await a.replicas.format(ID)


async def serving(a, b):
    """Make `a` the primary of two copies that hold b"1"."""
    await formatted(a, b)
    await a.replicas.mount(ID, {})
    assert await a.write(b"1")


async def blocked_write(side, data):
    write = asyncio.create_task(side.write(data))
    await asyncio.wait([write], timeout=A_WHILE)
    assert not write.done()
    return write


async def switch(old, new):
    await old.replicas.demote(ID)
    await until(new, lambda device: device.in_sync and not device.peer_primary)
    await new.replicas.promote(ID)
    await new.replicas.mount(ID, {})
