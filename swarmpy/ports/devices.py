"""The port for the devices and privileges that a node's operator allows."""

from typing import Protocol

from swarmpy.model.objects import DeviceAccess


class HostDevices(Protocol):
    """The daemon's `--allow-privileged` and `--allow-device` flags, and the device files that they cover."""

    async def scan(self) -> DeviceAccess:
        """Return the flags and the devices that exist now. The Engine's CDI fields are left unset."""
