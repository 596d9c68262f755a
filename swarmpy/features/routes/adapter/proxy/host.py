"""Loads the proxy's code when the node first needs it."""

from pathlib import Path

from swarmpy.features.routes.port.proxy import Proxy
lazy from swarmpy.features.routes.adapter.proxy.proxy import HAProxy

DIRECTORY = Path("/run/swarmpy-routes")
"""The proxy's directory. It is not below /run/swarmpy, which users mount into containers."""


class HAProxyHost:
    """Implements `ProxyHost`."""

    current: HAProxy | None = None
    """The proxy that was opened last."""

    def in_use(self) -> bool:
        """Return whether the proxy's directory exists."""
        return DIRECTORY.exists()

    def open(self) -> Proxy:
        """Import and return the proxy."""
        self.current = HAProxy(DIRECTORY)
        return self.current
