"""The simulated kernel's firewall of the VXLAN ports and its IPsec, and the ports to them.

What belongs here: what passes, by the tables that the kernel holds. What does not: how the kernel misbehaves
(load_balancer.py, whose Netfilter keeps the tables), deciding when (faults).
"""

from __future__ import annotations

from dataclasses import replace

from swarmpy.ports import FirewallTable, IpsecTable
from swarmpy.sim.fakes.load_balancer import InstalledTable, Netfilter


def accepts_inbound(kernel: Netfilter, source: str, port: int, *, key_number: int = 0) -> bool:
    """Whether a packet from the address reaches the UDP port; `number` is that of the secret it was
    encrypted with, 0 where it was not."""
    if kernel.ipsec is not None and port == kernel.ipsec.table.port:
        table: IpsecTable = kernel.ipsec.table
        if source not in table.peers or key_number not in {secret.number for secret in table.secrets}:
            return False
    elif key_number:
        return False
    if kernel.firewall is None:
        return True
    firewall: FirewallTable = kernel.firewall.table
    if port not in (firewall.port, firewall.sealed):
        return True
    return source in firewall.peers and (port != firewall.sealed or key_number > 0)


def outbound_key(kernel: Netfilter, target: str, port: int, *, process: bool = False) -> int | None:
    """The number of the secret that a packet to the UDP port leaves with, 0 for in the clear, None where it
    does not leave. `process`: a process sends it, not the VXLAN device."""
    firewall: FirewallTable | None = kernel.firewall.table if kernel.firewall else None
    if (
        firewall
        and process
        and port in (firewall.port, firewall.sealed)
        and target in (*firewall.peers, firewall.local)
    ):
        return None
    table: IpsecTable | None = kernel.ipsec.table if kernel.ipsec else None
    if table is None or port != table.port:
        return 0
    return (table.sending or None) if target in table.peers else None


class SimFirewall:
    """ports.Guard: one agent's."""

    def __init__(self, kernel: Netfilter) -> None:
        self.kernel = kernel

    async def observe(self) -> str:
        """Fingerprint of what the kernel has."""
        return await self.kernel.request(
            lambda: self.kernel.firewall.fingerprint if self.kernel.firewall else ""
        )

    async def apply(self, table: FirewallTable) -> str:
        """Make the firewall as the table says."""

        def install(entry: InstalledTable) -> None:
            self.kernel.firewall = entry

        return await self.kernel.request(lambda: self.kernel.apply_table(install, table))

    async def clear(self) -> None:
        """Remove everything of ours."""

        def remove() -> None:
            self.kernel.firewall = None

        await self.kernel.request(remove)


class SimIpsec:
    """ports.Cipher: one agent's."""

    def __init__(self, kernel: Netfilter) -> None:
        self.kernel = kernel
        self.supported = True

    async def probe(self) -> bool:
        """Whether the kernel can do it."""
        return self.supported

    async def observe(self) -> str:
        """Fingerprint of what the kernel has."""
        return await self.kernel.request(lambda: self.kernel.ipsec.fingerprint if self.kernel.ipsec else "")

    async def apply(self, table: IpsecTable) -> str:
        """Make it as the table says. What the kernel could pass already stays where no secrets are given."""

        def install(entry: InstalledTable) -> None:
            old: IpsecTable | None = self.kernel.ipsec.table if self.kernel.ipsec else None
            if old is not None and not table.secrets:
                entry.table = replace(old, port=table.port)
            self.kernel.ipsec = entry

        return await self.kernel.request(lambda: self.kernel.apply_table(install, table))

    async def clear(self) -> None:
        """Remove everything of ours."""

        def remove() -> None:
            self.kernel.ipsec = None

        await self.kernel.request(remove)
