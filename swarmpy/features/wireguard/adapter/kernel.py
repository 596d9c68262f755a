"""The kernel's WireGuard, through pyroute2."""

import errno
import os
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from typing import Any

lazy import pyroute2

from swarmpy.adapters.linux.interfaces import has_interface
from swarmpy.adapters.linux.iproute import iproute
from swarmpy.features.wireguard.adapter.backend import KEEPALIVE_SECONDS, DeviceState, PeerChange
from swarmpy.model.network.tunnels import ObservedPeer, join_endpoint, split_endpoint

_NO_DEVICE = (errno.ENOENT, errno.ENODEV, errno.EOPNOTSUPP)
"""The module is not loaded, no link has the name, or that link is of another kind."""


class KernelBackend:
    """Implements `Backend`."""

    name = "kernel"

    def __init__(self, device: str) -> None:
        self._device = device

    def create(self) -> bool:
        """Create the device, which also loads the module."""
        with iproute(f"create the WireGuard device {self._device}", ignore=(errno.EOPNOTSUPP,)) as ip:
            ip.link("add", ifname=self._device, kind="wireguard")
        return has_interface(self._device)

    def read(self) -> DeviceState | None:
        """Dump the device. A large dump has several messages, and one peer may span two of them."""
        try:
            with _socket() as wireguard:
                parts = list(wireguard.info(self._device))
        except OSError as error:
            if error.errno in _NO_DEVICE:
                return None
            raise
        peers: dict[str, ObservedPeer] = {}
        for entry in (entry for part in parts for entry in part.get_attr("WGDEVICE_A_PEERS") or ()):
            key = entry.get_attr("WGPEER_A_PUBLIC_KEY").decode()
            peers[key] = _merge(peers.get(key, ObservedPeer()), entry)
        private_key = parts[0].get_attr("WGDEVICE_A_PRIVATE_KEY") or b""
        return DeviceState(private_key.decode(), parts[0].get_attr("WGDEVICE_A_LISTEN_PORT") or 0, peers)

    def configure(self, private_key: str, port: int) -> None:
        """Set the device's key and UDP port."""
        with _socket() as wireguard:
            wireguard.set(self._device, private_key=private_key, listen_port=port)

    def change_peers(self, changes: Sequence[PeerChange]) -> None:
        """Apply the changes in order. pyroute2 sends one peer at a time."""
        with _socket() as wireguard:
            for change in changes:
                peer: dict[str, object] = {
                    "public_key": change.public_key,
                    "remove": change.remove,
                    "persistent_keepalive": KEEPALIVE_SECONDS,
                    "replace_allowed_ips": change.replace,
                }
                if change.addresses:
                    peer["allowed_ips"] = [f"{address}/32" for address in sorted(change.addresses)]
                if change.endpoint:
                    peer["endpoint_addr"], peer["endpoint_port"] = split_endpoint(change.endpoint)
                wireguard.set(self._device, peer=peer)


def _merge(known: ObservedPeer, entry: Any) -> ObservedPeer:
    endpoint = entry.get_attr("WGPEER_A_ENDPOINT")
    handshake = entry.get_attr("WGPEER_A_LAST_HANDSHAKE_TIME")
    allowed = {item["addr"].removesuffix("/32") for item in entry.get_attr("WGPEER_A_ALLOWEDIPS") or ()}
    return ObservedPeer(
        endpoint=join_endpoint(endpoint["addr"], endpoint["port"]) if endpoint else known.endpoint,
        addresses=known.addresses | allowed,
        handshake=handshake["tv_sec"] if handshake else known.handshake,
    )


@contextmanager
def _socket() -> Generator[Any]:
    try:
        with pyroute2.WireGuard() as wireguard:
            yield wireguard
    except pyroute2.NetlinkError as error:
        raise OSError(error.code, os.strerror(error.code)) from None
