"""Names and link aliases that record ownership in the kernel.

A network's namespace is named after its short ID. The full ID is in the alias of the loopback, which cannot
be deleted. A bridge port's alias holds the endpoint and task IDs.
"""

import hashlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache

from swarmpy.adapters.overlay.addresses import normalize, sort_key
from swarmpy.model.ids import SHORT_ID_LENGTH
from swarmpy.ports import Link, NetworkError, VethPort

NAMESPACE_PREFIX = "swp-"
PORT_PREFIX = "sp"
LOOPBACK, BRIDGE, VXLAN = "lo", "br0", "vx0"
ALIAS_LIMIT = 255
_NETWORK_TAG, _ENDPOINT_TAG = "swarmpy-network", "swarmpy-plug"


def namespace_name(network_id: str) -> str:
    """Return the name of the network's namespace."""
    return NAMESPACE_PREFIX + network_id[:SHORT_ID_LENGTH]


def port_name(endpoint_id: str) -> str:
    """Return the name of the veth end on the bridge. Link names are limited to 15 characters."""
    return PORT_PREFIX + _digest(endpoint_id)


def container_end_name(endpoint_id: str) -> str:
    """Return the name of the veth end that is moved into the sandbox."""
    return "sf" + _digest(endpoint_id)


def _digest(text: str) -> str:
    return hashlib.blake2b(text.encode(), digest_size=6).hexdigest()


def sort_addresses(addresses: Iterable[str]) -> list[str]:
    """Sort addresses or CIDRs: IPv4 first, then by value."""
    return sorted(addresses, key=sort_key)


def normalize_link(link: Link) -> Link:
    """Return `link` with its addresses in canonical form. Raises OSError for an invalid address.

    A different spelling would look like drift and be recreated on every reconciliation.
    """
    return replace(
        link,
        local=normalize(link.local),
        gateways=tuple(normalize(gateway) for gateway in link.gateways),
        bridge_mac=link.bridge_mac.lower(),
    )


@dataclass(frozen=True, slots=True)
class NamespaceIdentity:
    """The data in a namespace's loopback alias.

    Besides the network ID, it records what the links cannot show: whether the bridge's MAC was set
    explicitly, and the order of the gateways.
    """

    network_id: str
    explicit_mac: bool = False
    order: tuple[int, ...] = ()

    @classmethod
    def of(cls, network_id: str, bridge_mac: str, gateways: Sequence[str]) -> NamespaceIdentity:
        """Build the identity from a Link's fields."""
        positions = {text: position for position, text in enumerate(sort_addresses(gateways))}
        return cls(network_id, bool(bridge_mac), tuple(positions[text] for text in gateways))

    @property
    def alias(self) -> str:
        """The encoded loopback alias."""
        return _format_alias(
            _NETWORK_TAG,
            id=self.network_id,
            mac="own" if self.explicit_mac else "any",
            order=".".join(map(str, self.order)),
        )

    def gateways(self, found: Iterable[str]) -> tuple[str, ...]:
        """Return the addresses in `found` in their originally requested order."""
        ordered = sort_addresses(found)
        if sorted(self.order) != list(range(len(ordered))):
            return tuple(ordered)
        return tuple(ordered[position] for position in self.order)


def parse_network_alias(alias: str) -> NamespaceIdentity | None:
    """Parse a loopback alias. Return None if it is not a swarmpy network's."""
    fields = _parse_alias(_NETWORK_TAG, alias)
    if not fields or not fields.get("id"):
        return None
    positions = fields.get("order", "").split(".")
    order = tuple(int(position) for position in positions if position.isascii() and position.isdigit())
    return NamespaceIdentity(fields["id"], fields.get("mac") == "own", order)


def format_endpoint_alias(plug: VethPort) -> str:
    """Return the alias for both ends of an endpoint's veth pair."""
    return _format_alias(
        _ENDPOINT_TAG,
        endpoint=plug.endpoint_id,
        network=plug.network_id,
        task=plug.task_id,
        mac=plug.mac,
        mtu=str(plug.mtu),
    )


@lru_cache(maxsize=2048)  # every poll of the links reads every alias
def parse_endpoint_alias(alias: str) -> VethPort | None:
    """Parse a veth alias. Return None if it is not a valid endpoint alias."""
    fields = _parse_alias(_ENDPOINT_TAG, alias)
    if not fields or not fields.get("endpoint") or not fields.get("mtu", "").isdigit():
        return None
    return VethPort(
        endpoint_id=fields["endpoint"],
        network_id=fields.get("network", ""),
        mac=fields.get("mac", ""),
        mtu=int(fields["mtu"]),
        task_id=fields.get("task", ""),
    )


def _format_alias(kind: str, **fields: str) -> str:
    text = " ".join([kind, *(f"{key}={value}" for key, value in fields.items())])
    if len(text.encode()) > ALIAS_LIMIT or len(text.split()) != len(fields) + 1:
        raise NetworkError(
            f"cannot set link alias {text!r}: a value contains spaces or the alias exceeds "
            f"{ALIAS_LIMIT} bytes; use shorter IDs"
        )
    return text


def _parse_alias(kind: str, alias: str) -> dict[str, str]:
    first, *rest = alias.split(" ")
    if first != kind:
        return {}
    return dict(item.partition("=")[::2] for item in rest)
