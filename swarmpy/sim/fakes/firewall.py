"""Simulated VXLAN firewall and IPsec: packet verdicts and port implementations.

The tables and their failure modes are in `Netfilter`.
"""

from dataclasses import replace

from swarmpy.ports import FirewallTable, IpsecTable
from swarmpy.sim.fakes.load_balancer import InstalledTable, Netfilter


def accepts_inbound(kernel: Netfilter, source: str, port: int, *, key_number: int = 0) -> bool:
    """Whether a packet from `source` reaches UDP `port`. `key_number` is its IPsec key, or 0 for
    plaintext.
    """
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
    """Return the key number for a packet to UDP `port`: 0 for plaintext, None if it is dropped.

    `process` means that a process sends the packet, not the VXLAN device.
    """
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
    """One agent's simulated VXLAN firewall port."""

    def __init__(self, kernel: Netfilter) -> None:
        self.kernel = kernel

    async def observe(self) -> str:
        """Return the fingerprint of the installed rules."""
        return await self.kernel.request(
            lambda: self.kernel.firewall.fingerprint if self.kernel.firewall else ""
        )

    async def apply(self, table: FirewallTable) -> str:
        """Install `table` and return its fingerprint."""

        def install(entry: InstalledTable) -> None:
            self.kernel.firewall = entry

        return await self.kernel.request(lambda: self.kernel.apply_table(install, table))

    async def clear(self) -> None:
        """Remove the firewall rules."""

        def remove() -> None:
            self.kernel.firewall = None

        await self.kernel.request(remove)


class SimIpsec:
    """One agent's simulated IPsec port."""

    def __init__(self, kernel: Netfilter) -> None:
        self.kernel = kernel
        self.supported = True

    async def probe(self) -> bool:
        """Whether the kernel supports IPsec."""
        return self.supported

    async def observe(self) -> str:
        """Return the fingerprint of the installed IPsec state."""
        return await self.kernel.request(lambda: self.kernel.ipsec.fingerprint if self.kernel.ipsec else "")

    async def apply(self, table: IpsecTable) -> str:
        """Install `table` and return its fingerprint. If it has no keys, existing keys and peers are kept."""

        def install(entry: InstalledTable) -> None:
            old: IpsecTable | None = self.kernel.ipsec.table if self.kernel.ipsec else None
            if old is not None and not table.secrets:
                entry.table = replace(old, port=table.port)
            self.kernel.ipsec = entry

        return await self.kernel.request(lambda: self.kernel.apply_table(install, table))

    async def clear(self) -> None:
        """Remove the IPsec state."""

        def remove() -> None:
            self.kernel.ipsec = None

        await self.kernel.request(remove)
