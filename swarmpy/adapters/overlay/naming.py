"""Names and aliases: how links say in the kernel whose they are.

What belongs here: the texts, both ways. What does not: putting them there. A network's namespace is named
after its id and carries the whole of it in the alias of its loopback, which nobody can delete; a plug's port
carries endpoint and task.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from swarmpy.adapters.overlay.addresses import normalize, sort_key
from swarmpy.model.ids import SHORT_ID_LENGTH
from swarmpy.ports import Link, NetworkError, VethPort

NAMESPACE_PREFIX = "swp-"
PORT_PREFIX = "sp"
LOOPBACK, BRIDGE, VXLAN = "lo", "br0", "vx0"
ALIAS_LIMIT = 255
_NETWORK_TAG, _ENDPOINT_TAG = "swarmpy-network", "swarmpy-plug"


def namespace_name(network_id: str) -> str:
    """Name of the network's namespace."""
    return NAMESPACE_PREFIX + network_id[:SHORT_ID_LENGTH]


def port_name(endpoint_id: str) -> str:
    """Name of the end in the bridge; 15 characters are allowed."""
    return PORT_PREFIX + _digest(endpoint_id)


def free_name(endpoint_id: str) -> str:
    """Name of the end that goes into the sandbox."""
    return "sf" + _digest(endpoint_id)


def _digest(text: str) -> str:
    return hashlib.blake2b(text.encode(), digest_size=6).hexdigest()


def sort_addresses(addresses: Iterable[str]) -> list[str]:
    """Addresses, with or without a prefix length: IPv4 first, by value."""
    return sorted(addresses, key=sort_key)


def normalize_link(link: Link) -> Link:
    """The link with its addresses written as they will be observed. Else one that somebody wrote in another
    way would be drift for ever, and made anew each time. Raises OSError for what is no address."""
    return replace(link, local=normalize(link.local), gateways=tuple(normalize(gateway) for gateway in link.gateways),
                   bridge_mac=link.bridge_mac.lower())  # fmt: skip


@dataclass(frozen=True, slots=True)
class NamespaceIdentity:
    """What a network's namespace says of itself: besides the id, what its links alone do not tell, namely
    whether the bridge's MAC was asked for and in which order the gateways were."""

    network_id: str
    explicit_mac: bool = False
    order: tuple[int, ...] = ()

    @classmethod
    def of(cls, network_id: str, bridge_mac: str, gateways: Sequence[str]) -> NamespaceIdentity:
        """That of a link."""
        positions = {text: position for position, text in enumerate(sort_addresses(gateways))}
        return cls(network_id, bool(bridge_mac), tuple(positions[text] for text in gateways))

    @property
    def alias(self) -> str:
        """The text in the kernel."""
        return _format_alias(_NETWORK_TAG, id=self.network_id, mac="own" if self.explicit_mac else "any",
                      order=".".join(map(str, self.order)))  # fmt: skip

    def gateways(self, found: Iterable[str]) -> tuple[str, ...]:
        """The addresses that were found, in the order in which they were asked for."""
        ordered = sort_addresses(found)
        if sorted(self.order) != list(range(len(ordered))):
            return tuple(ordered)
        return tuple(ordered[position] for position in self.order)


def parse_network_alias(alias: str) -> NamespaceIdentity | None:
    """Whose namespace it is; None for one that is not ours."""
    fields = _parse_alias(_NETWORK_TAG, alias)
    if not fields or not fields.get("id"):
        return None
    positions = fields.get("order", "").split(".")
    order = tuple(int(position) for position in positions if position.isascii() and position.isdigit())
    return NamespaceIdentity(fields["id"], fields.get("mac") == "own", order)


def format_endpoint_alias(plug: VethPort) -> str:
    """The alias of a plug's ends."""
    return _format_alias(_ENDPOINT_TAG, endpoint=plug.endpoint_id, network=plug.network_id, task=plug.task_id,
                  mac=plug.mac, mtu=str(plug.mtu))  # fmt: skip


def parse_endpoint_alias(alias: str) -> VethPort | None:
    """Whose port it is; None for one that does not say so."""
    fields = _parse_alias(_ENDPOINT_TAG, alias)
    if not fields or not fields.get("endpoint") or not fields.get("mtu", "").isdigit():
        return None
    return VethPort(endpoint_id=fields["endpoint"], network_id=fields.get("network", ""), mac=fields.get("mac", ""),
                mtu=int(fields["mtu"]), task_id=fields.get("task", ""))  # fmt: skip


def _format_alias(kind: str, **fields: str) -> str:
    text = " ".join([kind, *(f"{key}={value}" for key, value in fields.items())])
    if len(text.encode()) > ALIAS_LIMIT or len(text.split()) != len(fields) + 1:
        raise NetworkError(f"cannot write down whose link it is: {text!r} has spaces or is longer than "
                          f"{ALIAS_LIMIT} bytes; shorter ids would help")  # fmt: skip
    return text


def _parse_alias(kind: str, alias: str) -> dict[str, str]:
    first, *rest = alias.split(" ")
    if first != kind:
        return {}
    return dict(item.partition("=")[::2] for item in rest)
