"""DRBD's settings, states and events, and the commands of drbd-utils."""

import asyncio
import logging
import re
from ipaddress import ip_address
from pathlib import Path

from swarmpy.features.replication.adapter import module, programs, status
from swarmpy.features.replication.port import ReplicaError
from swarmpy.model.drbd import Link

logger = logging.getLogger(__name__)

MAJOR = 147
_DISK_OPTIONS = (
    "--fencing=resource-and-stonith",
    "--on-io-error=detach",
    "--c-min-rate=20M",
    "--c-max-rate=500M",
    "--c-fill-target=1M",
)
_NET_OPTIONS = (
    "--protocol=C",
    "--cram-hmac-alg=sha256",
    "--ping-int=4",
    "--ping-timeout=20",
    "--timeout=30",
    "--ko-count=3",
    "--connect-int=4",
    "--socket-check-timeout=2",
)
"""A silent peer is lost after 6 s, and one whose disk hangs after 9 s. The timeouts are in tenths."""
_GENERATIONS = re.compile(r"[0-9A-F]{16}:([0-9A-F]{16}):")
_RESTART_DELAY = 2.0


def read() -> dict[int, status.Status]:
    """Return the state of all minors."""
    try:
        return status.parse(module.PROC.read_text())
    except FileNotFoundError:
        return {}


async def setup(*arguments: str | int | Path) -> None:
    """Run a command of `drbdsetup`."""
    await programs.run("drbdsetup", *arguments)


async def add(resource: str, minor: int) -> None:
    """Create a resource with one device, which waits instead of failing while it has no usable disk."""
    await setup("new-resource", resource, "--on-no-data-accessible=suspend-io")
    await setup("new-minor", resource, minor, 0)


async def create_metadata(minor: int, metadata: Path) -> None:
    """Write the metadata of a new copy."""
    await programs.run("drbdmeta", "--force", minor, "v08", metadata, "flex-external", "create-md")


async def recover(minor: int, metadata: Path) -> bool:
    """Mark what was being written at a crash as out of sync, and return whether the copy is ahead.

    DRBD keeps the generation at which it lost its peer's disk, in the second field, until a resync has ended.
    """
    await programs.run("drbdmeta", minor, "v08", metadata, "flex-external", "apply-al")
    generations = await programs.run("drbdmeta", minor, "v08", metadata, "flex-external", "get-gi")
    if (found := _GENERATIONS.match(generations)) is None:
        raise ReplicaError(f"drbdmeta printed no generations: {generations[:100]!r}")
    return int(found[1], 16) > 1  # the lowest bit is a role


async def attach(minor: int, data: Path, metadata: Path, *, synchronous: bool) -> None:
    """Attach block devices, after `recover`. A synchronous `data` needs no flushes."""
    flushes = f"--disk-flushes={'no' if synchronous else 'yes'}"
    await setup("attach", minor, data, metadata, "flexible", flushes, *_DISK_OPTIONS)


async def connect(resource: str, link: Link, *, discard: bool) -> None:
    """Start connecting."""
    options = (*_NET_OPTIONS, f"--shared-secret={link.secret}", *(["--discard-my-data"] if discard else []))
    await setup("connect", resource, *_endpoints(link), *options)


async def disconnect(link: Link) -> None:
    """Drop the connection. Without --force, the two sides would agree that the primary goes on alone."""
    await setup("disconnect", *_endpoints(link), "--force")


def _endpoints(link: Link) -> list[str]:
    addresses = [ip_address(link.local), ip_address(link.peer)]
    return [
        f"ipv4:{item}:{link.port}" if item.version == 4 else f"ipv6:[{item}]:{link.port}"
        for item in addresses
    ]


class Events:
    """Sets `changed` at each of DRBD's events, from one `drbdsetup events2`."""

    def __init__(self) -> None:
        self.changed = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start watching, unless that has been done."""
        if self._task is None:
            self._task = asyncio.create_task(self._watch())

    async def stop(self) -> None:
        """Stop watching."""
        task = self._task
        self._task = None
        if task is not None:
            task.cancel()
            await asyncio.wait([task])

    async def _watch(self) -> None:
        while True:
            try:
                await self._follow()
            except (OSError, ReplicaError) as error:
                logger.warning("cannot watch DRBD's events: error=%s", error)
            self.changed.set()
            await asyncio.sleep(_RESTART_DELAY)

    async def _follow(self) -> None:
        process = await programs.start("setpriv", "--pdeathsig", "KILL", "drbdsetup", "events2", "all")
        assert process.stdout is not None
        try:
            while await process.stdout.read(1 << 16):
                self.changed.set()
        finally:
            programs.kill(process)
            await process.communicate()
