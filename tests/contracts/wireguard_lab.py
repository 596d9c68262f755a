"""Namespaces with real tunnels, for the tests of WireGuard.

SWARMPY_WIREGUARD=kernel selects the kernel's backend (tests/qemu), and the default is wireguard-go. Each
wireguard-go gets a mount namespace, because all of them would name their control sockets alike.
"""

import os
import shutil
import tempfile
from pathlib import Path

from swarmpy.features.wireguard.adapter.backend import Backend
from swarmpy.features.wireguard.adapter.kernel import KernelBackend
from swarmpy.features.wireguard.adapter.tunnels import WireGuardTunnels
from swarmpy.features.wireguard.adapter.userspace import UserspaceBackend
from swarmpy.model.network.tunnels import DEVICE
from tests.contracts.netlab import Lab

BACKEND = os.environ.get("SWARMPY_WIREGUARD", "wireguard-go")
_PRIVATE_RUN = 'mount -t tmpfs run /run && ln -s "$0" /run/wireguard && exec "$@"'


class TunnelLab(Lab):
    def __init__(self) -> None:
        super().__init__()
        self.directory = Path(
            tempfile.mkdtemp(prefix="swarmpy-wg-", dir=None if BACKEND == "kernel" else "/tmp")
        )
        self._ports: list[WireGuardTunnels] = []

    def backend(self, space: str) -> Backend:
        if BACKEND == "kernel":
            return KernelBackend(DEVICE)
        sockets = self.directory / self.name(space)
        sockets.mkdir(exist_ok=True)
        return UserspaceBackend(
            DEVICE, sockets, ("unshare", "--mount", "sh", "-c", _PRIVATE_RUN, str(sockets))
        )

    def tunnels(self, space: str) -> WireGuardTunnels:
        """Return a new adapter for the namespace, as after a restart of its daemon."""
        self._ports.append(WireGuardTunnels(space, [self.backend(space)]))
        return self._ports[-1]

    async def aclose(self) -> None:
        try:
            for port in self._ports:
                await port.clear()  # which ends wireguard-go
        finally:
            self.close()
            shutil.rmtree(self.directory, ignore_errors=True)
