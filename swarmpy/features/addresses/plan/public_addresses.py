"""The addresses at which visitors reach a node, and the node label that sets them."""

from ipaddress import ip_address

from swarmpy.model.commands import AnyCommand
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.objects import Node
from swarmpy.plan.declaration import Admitted
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

LABEL = "io.swarmpy.public-address"
SET_LABEL = f"swarmpy node update --label-add {LABEL}=IP NODE"


def parse(text: str) -> tuple[str, ...]:
    """Return the label's addresses in their canonical form. Raises ValueError."""
    if text == "none":
        return ()
    addresses = [ip_address(part.strip()) for part in text.split(",", 2)]
    for address in addresses:
        is_local = address.is_loopback or address.is_link_local or "%" in str(address)
        is_mapped = getattr(address, "ipv4_mapped", None) is not None
        if is_local or is_mapped or address.is_unspecified or address.is_multicast or address.is_reserved:
            raise ValueError(f"visitors cannot connect to {str(address)!r}")
    if len({address.version for address in addresses}) < len(addresses):
        raise ValueError("it has two addresses of one IP version")
    return tuple(str(address) for address in addresses)


def public_addresses(node: Node) -> tuple[str, ...]:
    """Return those in the node's label, which may be private. The default is a public advertised address."""
    label = node.view.labels.get(LABEL)
    try:
        if label is not None:
            return parse(label)
        advertised = ip_address(node.status.address)
    except ValueError:  # an older version stored labels unchecked
        return ()
    if advertised.is_global and not _is_behind_router(node):
        return (str(advertised),)
    return ()


def _is_behind_router(node: Node) -> bool:
    """A worker with a tunnel is known by the address that it connects from, which may be its router's."""
    if node.tunnel is None or node.manager_address:
        return False
    return all(item.address != node.status.address for item in node.host_usage.addresses)


def check_label(_now: int, state: ClusterState, _command: AnyCommand, admitted: Admitted) -> Admitted:
    """Raise InvalidArgument if a command gives a node an invalid label."""
    for change in admitted[0]:
        if not (isinstance(change, Put) and isinstance(change.item, Node)):
            continue
        label = change.item.view.labels.get(LABEL)
        old = state.nodes.get(change.item.id)
        if label is None or (old and old.view.labels.get(LABEL) == label):
            continue
        try:
            parse(label)
        except ValueError as error:
            raise InvalidArgument(
                f"invalid label {LABEL}: {error}; give an IPv4 address, an IPv6 address, both with a comma "
                "between them, or none"
            ) from None
    return admitted
