"""Applies, verifies and removes the VXLAN firewall and IPsec."""

import asyncio
import logging
from collections.abc import Awaitable, Callable

from swarmpy.model.network.dataplane import FirewallTable, IpsecTable
from swarmpy.plan.agent.network import firewall
from swarmpy.ports import NetworkError, NetworkPorts

logger = logging.getLogger(__name__)

CLEAR_ATTEMPTS, CLEAR_RETRY_INTERVAL = 3, 1.0
"""Attempts to remove the overlay links on leave, and the seconds to wait after each failure."""


class OverlaySecurity:
    """The firewall and IPsec tables that this process programmed, each with its fingerprint."""

    def __init__(self, ports: NetworkPorts) -> None:
        self._ports = ports
        self._firewall: tuple[FirewallTable, str] | None = None
        self._ipsec: tuple[IpsecTable, str] | None = None
        self._firewall_leftover = self._ipsec_leftover = True
        self._lock = asyncio.Lock()

    def state(self) -> firewall.SecurityState:
        """Return the programmed state for the planner."""
        return firewall.SecurityState(
            self._firewall[0] if self._firewall else None,
            self._ipsec[0] if self._ipsec else None,
            self._firewall_leftover,
            self._ipsec_leftover,
        )

    async def apply(self, action: firewall.Action) -> None:
        """Apply `action`. Raises NetworkError."""
        async with self._lock:
            await self._execute(action)

    async def _execute(self, action: firewall.Action) -> None:
        match action:
            case firewall.SetFirewall(None):
                await self._ports.firewall.clear()
                self._firewall = None
                self._firewall_leftover = False
            case firewall.SetFirewall(FirewallTable() as table):
                self._firewall = None
                self._firewall = (table, await self._ports.firewall.apply(table))
            case firewall.SetIpsec(None):
                await self._ports.ipsec.clear()
                self._ipsec = None
                self._ipsec_leftover = False
            case firewall.SetIpsec(IpsecTable() as ipsec_table):
                self._ipsec = None
                self._ipsec = (ipsec_table, await self._ports.ipsec.apply(ipsec_table))

    async def verify_firewall(self) -> None:
        """Mark the firewall for reprogramming if it was modified externally."""
        async with self._lock:
            if (
                self._firewall is not None
                and await read_fingerprint(self._ports.firewall.observe()) != self._firewall[1]
            ):
                logger.warning("VXLAN firewall was modified externally, repairing")
                self._firewall = None

    async def verify_ipsec(self) -> None:
        """Mark IPsec for reprogramming if it was modified externally."""
        async with self._lock:
            if (
                self._ipsec is not None
                and await read_fingerprint(self._ports.ipsec.observe()) != self._ipsec[1]
            ):
                logger.warning("IPsec configuration was modified externally, repairing")
                self._ipsec = None


async def read_fingerprint(observation: Awaitable[str]) -> str:
    """Return the observed fingerprint, or "" if it cannot be read."""
    try:
        return await observation
    except NetworkError:
        return ""


async def clear_dataplane(ports: NetworkPorts) -> None:
    """Remove all of swarmpy's network state from the kernel, logging failures."""
    await _try_clear(ports.mesh.clear)
    for _ in range(CLEAR_ATTEMPTS):
        if await _try_clear(ports.overlay.clear):
            await _try_clear(ports.firewall.clear)
            await _try_clear(ports.ipsec.clear)
            return
        await asyncio.sleep(CLEAR_RETRY_INTERVAL)
    logger.warning(
        "keeping VXLAN firewall and IPsec: overlay links could not be removed and would be unprotected"
    )


async def _try_clear(clear: Callable[[], Awaitable[None]]) -> bool:
    try:
        await clear()
    except NetworkError as error:
        logger.warning("network cleanup failed: error=%s", error)
        return False
    return True
