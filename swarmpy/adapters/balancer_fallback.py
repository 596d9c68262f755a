"""Load balancer selection, by earlier choice and kernel support, and migration between balancers."""

import asyncio
import logging
import os
from collections.abc import Collection
from typing import Protocol

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.ports import Balancer, Disk, NetworkError, SandboxTable

logger = logging.getLogger(__name__)

CHOICE_FILE = "balancer"
"""The file in the state directory that holds the name of the load balancer that the node last used."""


def preferred_name(disk: Disk, *, in_cluster: bool) -> str:
    """Return the load balancer to try first: IPVS on a new node, and otherwise the node's last one."""
    if not in_cluster:
        return "ipvs"
    return _read_choice(disk) or "nftables"  # a member without a record has only used nftables


def _read_choice(disk: Disk) -> str:
    try:
        return disk.read(CHOICE_FILE).decode(errors="replace").strip()
    except OSError:
        return ""


def _save_choice(disk: Disk, name: str) -> None:
    if _read_choice(disk) != name:
        disk.replace(CHOICE_FILE, f"{name}\n".encode())


class FallbackBalancer:
    """A ports.Balancer that delegates to the first candidate whose probe succeeds.

    The choice is permanent. Until one works, every call probes again, since a kernel module may be installed
    later. `probe`, which an agent calls when it starts, records the choice on `disk`.
    """

    def __init__(self, disk: Disk, *candidates: Balancer) -> None:
        self._disk = disk
        self._candidates = candidates
        self._chosen: Balancer | None = None
        self._lock = asyncio.Lock()
        self.name = candidates[0].name
        """Name of the chosen balancer, or of the first candidate until one is chosen."""

    async def probe(self) -> bool:
        """Return whether any candidate works."""
        try:
            await self._choose()
        except NetworkError as error:
            logger.warning("load balancing unavailable: error=%s", error)
            return False
        try:
            await self._disk.run_blocking(lambda: _save_choice(self._disk, self.name))
        except OSError as error:
            logger.warning("cannot record the load balancer: error=%s", error)
        return True

    async def _choose(self) -> Balancer:
        async with self._lock:
            if self._chosen is None:
                for candidate in self._candidates:
                    if await candidate.probe():
                        logger.info("load balancer selected: balancer=%s", candidate.name)
                        self._chosen, self.name = candidate, candidate.name
                        break
                else:
                    names = ", ".join(item.name for item in self._candidates)
                    raise NetworkError(
                        f"no load balancer works on this node (tried {names}); see the node's log for "
                        "the reason"
                    )
            return self._chosen

    async def observe(self, sandbox: str) -> str:
        """See ports.Balancer."""
        return await (await self._choose()).observe(sandbox)

    async def apply(self, sandbox: str, table: SandboxTable, before: SandboxTable | None) -> str:
        """See ports.Balancer."""
        return await (await self._choose()).apply(sandbox, table, before)

    async def clear(self, sandbox: str) -> None:
        """See ports.Balancer."""
        await (await self._choose()).clear(sandbox)


_MAX_TRACKED = 4096


class Cleanup(Protocol):
    """Removes another balancer's state from the calling thread's namespace. See ipvs/cleanup.py."""

    def __call__(self, vips: Collection[str] = (), *, graceful: bool = True) -> bool:
        """Return whether any state is still draining. Raises NetworkError."""


class MigratingBalancer:
    """A ports.Balancer that wraps `inner` on a node that may have used another balancer before.

    Once a sandbox has its new rules, the old state is cleaned up. Draining state is rechecked on each
    `observe`.
    """

    def __init__(self, inner: Balancer, cleanup: Cleanup) -> None:
        self._inner = inner
        self._cleanup = cleanup
        self.name = inner.name
        self._migrated: set[str] = set()
        self._draining: set[str] = set()

    async def probe(self) -> bool:
        """See ports.Balancer."""
        return await self._inner.probe()

    async def observe(self, sandbox: str) -> str:
        """See ports.Balancer."""
        if sandbox in self._draining:
            await self._clean_up_previous(sandbox, ())
        return await self._inner.observe(sandbox)

    async def apply(self, sandbox: str, table: SandboxTable, before: SandboxTable | None) -> str:
        """See ports.Balancer."""
        fingerprint = await self._inner.apply(sandbox, table, before)
        if sandbox not in self._migrated:
            await self._clean_up_previous(sandbox, [service.vip for service in table.services])
        return fingerprint

    async def clear(self, sandbox: str) -> None:
        """See ports.Balancer."""
        await self._inner.clear(sandbox)
        self._draining.discard(sandbox)
        if sandbox not in self._migrated and await asyncio.to_thread(os.path.exists, sandbox):
            await asyncio.to_thread(run_in_netns, sandbox, lambda: self._cleanup(graceful=False))
        self._migrated.discard(sandbox)

    async def _clean_up_previous(self, sandbox: str, vips: Collection[str]) -> None:
        """Run the cleanup. Errors are only logged, because the sandbox works regardless."""
        try:
            draining = await asyncio.to_thread(run_in_netns, sandbox, self._cleanup, vips)
        except NetworkError as error:
            if sandbox not in self._draining:
                logger.warning(
                    "cannot clean up after the previous load balancer: sandbox=%s error=%s", sandbox, error
                )
            draining = True
        if len(self._migrated) + len(self._draining) >= _MAX_TRACKED:  # mostly ended sandboxes
            self._migrated.clear()
            self._draining.clear()
        if draining:
            self._draining.add(sandbox)
        else:
            self._migrated.add(sandbox)
            self._draining.discard(sandbox)
