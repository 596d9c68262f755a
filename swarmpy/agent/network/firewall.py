"""The guard and the encryption of the node's VXLAN ports: carried out, watched, and taken away.

What belongs here: what is surely in the kernel. What does not: what should be (plan/agent/network/firewall), rules
(adapters).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from swarmpy.model.dataplane import FirewallTable, IpsecTable
from swarmpy.plan.agent.network import firewall
from swarmpy.ports import NetworkError, NetworkPorts

logger = logging.getLogger(__name__)

CLEAR_ATTEMPTS, CLEAR_RETRY_INTERVAL = 3, 1.0
"""How often links are to be removed by who leaves, and the seconds after each refusal."""


class OverlaySecurity:
    """What this run of the agent programmed, each with its fingerprint."""

    def __init__(self, ports: NetworkPorts) -> None:
        self._ports = ports
        self._firewall: tuple[FirewallTable, str] | None = None
        self._ipsec: tuple[IpsecTable, str] | None = None
        self._firewall_leftover = self._ipsec_leftover = True
        self._lock = asyncio.Lock()

    def state(self) -> firewall.SecurityState:
        """For the planner."""
        return firewall.SecurityState(
            self._firewall[0] if self._firewall else None,
            self._ipsec[0] if self._ipsec else None,
            self._firewall_leftover,
            self._ipsec_leftover,
        )

    async def apply(self, action: firewall.Action) -> None:
        """Carry out. Raises FabricError."""
        async with self._lock:
            await self._execute(action)

    async def _execute(self, action: firewall.Action) -> None:
        match action:
            case firewall.SetFirewall(None):
                await self._ports.firewall.clear()
                self._firewall, self._firewall_leftover = None, False
            case firewall.SetFirewall(FirewallTable() as table):
                self._firewall = None
                self._firewall = (table, await self._ports.firewall.apply(table))
            case firewall.SetIpsec(None):
                await self._ports.ipsec.clear()
                self._ipsec, self._ipsec_leftover = None, False
            case firewall.SetIpsec(IpsecTable() as ipsec_table):
                self._ipsec = None
                self._ipsec = (ipsec_table, await self._ports.ipsec.apply(ipsec_table))

    async def verify_firewall(self) -> None:
        """If it was changed behind our back it is to be programmed again."""
        async with self._lock:
            if (
                self._firewall is not None
                and await read_fingerprint(self._ports.firewall.observe()) != self._firewall[1]
            ):
                logger.warning("the guard of the VXLAN ports was changed by others: mending it")
                self._firewall = None

    async def verify_ipsec(self) -> None:
        """As `verify_guard`."""
        async with self._lock:
            if (
                self._ipsec is not None
                and await read_fingerprint(self._ports.ipsec.observe()) != self._ipsec[1]
            ):
                logger.warning("the encryption between nodes was changed by others: mending it")
                self._ipsec = None


async def read_fingerprint(observation: Awaitable[str]) -> str:
    """What the kernel holds; "" also where it cannot be seen."""
    try:
        return await observation
    except NetworkError:
        return ""


async def clear_dataplane(ports: NetworkPorts) -> None:
    """Remove everything of ours from the node's kernel; what cannot be removed is said in the log."""
    await _try_clear(ports.mesh.clear)
    for _ in range(CLEAR_ATTEMPTS):
        if await _try_clear(ports.overlay.clear):
            await _try_clear(ports.firewall.clear)
            await _try_clear(ports.ipsec.clear)
            return
        await asyncio.sleep(CLEAR_RETRY_INTERVAL)
    logger.warning("guard and encryption of the VXLAN ports stay: links that are left would send unguarded")


async def _try_clear(clear: Callable[[], Awaitable[None]]) -> bool:
    try:
        await clear()
    except NetworkError as error:
        logger.warning("the node's network is not clean: %s", error)
        return False
    return True
