"""Loads the proxy's code when the node first needs it."""

from __future__ import annotations

from pathlib import Path

from swarmpy.features.routes.port.proxy import Proxy

DIRECTORY = Path("/run/swarmpy-routes")
"""The proxy's directory. It is not below /run/swarmpy, which users mount into containers."""


class HAProxyHost:
    """Implements `ProxyHost`."""

    def in_use(self) -> bool:
        """Return whether the proxy's directory exists."""
        return DIRECTORY.exists()

    def open(self) -> Proxy:
        """Import and return the proxy."""
        from swarmpy.features.routes.adapter.proxy.proxy import HAProxy

        return HAProxy(DIRECTORY)
