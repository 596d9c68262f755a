"""Finds a node's keepalived instances, and loads their code when the node first needs it."""

import ipaddress
from pathlib import Path

from swarmpy.features.addresses.port.vrrp import Instance
lazy from swarmpy.features.addresses.adapter.vrrp.instance import Keepalived

DIRECTORY = Path("/run/swarmpy-addresses")
"""Has a directory for each instance, named after its address."""


class KeepalivedHost:
    """Implements `VrrpHost`."""

    def __init__(self, directory: Path = DIRECTORY) -> None:
        self._directory = directory

    def in_use(self) -> list[str]:
        """Return the addresses that have a directory."""
        return sorted(path.name for path in self._directory.glob("*") if path.is_dir())

    def open(self, address: str) -> Instance:
        """Import and return the instance. Raises ValueError unless `address` is an IP address."""
        return Keepalived(address, self._directory / str(ipaddress.ip_address(address)))
