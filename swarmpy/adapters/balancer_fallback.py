"""One of several balancers: the first that works on this kernel, and what becomes of the one that was before.

What belongs here: choosing, and taking over. What does not: balancing.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Collection
from typing import Protocol

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.ports import Balancer, NetworkError, SandboxTable

logger = logging.getLogger(__name__)


class FallbackBalancer:
    """ports.Balancer: that of the first candidate whose probe succeeds. Once chosen it stays; as long as none
    works, each call tries again, since a module may be installed meanwhile."""

    def __init__(self, *candidates: Balancer) -> None:
        self._candidates = candidates
        self._chosen: Balancer | None = None
        self._lock = asyncio.Lock()
        self.name = candidates[0].name
        """That of the chosen one; of the first where none was chosen yet."""

    async def probe(self) -> bool:
        """Whether one of them works."""
        try:
            await self._choose()
        except NetworkError as error:
            logger.warning("%s", error)
            return False
        return True

    async def _choose(self) -> Balancer:
        async with self._lock:
            if self._chosen is None:
                for candidate in self._candidates:
                    if await candidate.probe():
                        logger.info("connections to services are balanced by %s", candidate.name)
                        self._chosen, self.name = candidate, candidate.name
                        break
                else:
                    names = " nor ".join(item.name for item in self._candidates)
                    raise NetworkError(
                        f"connections to services cannot be balanced here: neither {names} works; "
                        "why is in this node's log"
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
    """Takes away what another balancer left in the thread's namespace; see ipvs/cleanup.py."""

    def __call__(self, vips: Collection[str] = (), *, graceful: bool = True) -> bool:
        """Whether something is left. Raises FabricError."""


class MigratingBalancer:
    """ports.Balancer: `inner`, on a node that may have balanced otherwise before. Once a sandbox has its
    rules, what the former balancer left there is swept; what drains is looked at with each observation."""

    def __init__(self, inner: Balancer, cleanup: Cleanup) -> None:
        self._inner, self._cleanup = inner, cleanup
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
        """Sweep. The sandbox is served whatever comes of it, so an error is no reason to fail."""
        try:
            draining = await asyncio.to_thread(run_in_netns, sandbox, self._cleanup, vips)
        except NetworkError as error:
            if sandbox not in self._draining:
                logger.warning("%s keeps what another balancer left there: %s", sandbox, error)
            draining = True
        if len(self._migrated) + len(self._draining) >= _MAX_TRACKED:  # of sandboxes that ended, mostly
            self._migrated.clear()
            self._draining.clear()
        (self._draining if draining else self._migrated).add(sandbox)
        if not draining:
            self._draining.discard(sandbox)
