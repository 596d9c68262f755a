"""Whether the cluster may claim a floating address, judged by the nodes' surveys of their networks."""

import ipaddress
import zlib
from collections.abc import Mapping

from swarmpy.features.addresses.plan.admission import matching_nodes
from swarmpy.features.addresses.plan.election import NO_KEEPALIVED
from swarmpy.features.addresses.plan.members import holders
from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.network.floating import STARTING, Floating, FloatingMember, Survey
from swarmpy.model.objects import Address
from swarmpy.state.cluster_state import ClusterState

MAX_ROUTER_ID = 255


def parse_address(text: str) -> str:
    """Return an IP address in canonical form. Raises InvalidArgument unless a host could have it."""
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        raise InvalidArgument(
            f"{text!r} is not an IP address: give one without a prefix length or a port, such as "
            "192.0.2.100, or add a name with --dns"
        ) from None
    is_special = address.is_multicast or address.is_loopback or address.is_link_local or address.is_reserved
    is_mapped = isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped is not None
    if is_special or is_mapped or address.is_unspecified or "%" in text:
        raise InvalidArgument(f"{text!r} is a special-purpose address: use a free one of the nodes' network")
    return str(address)


def check_cluster(state: ClusterState, address: Address) -> None:
    """Refuse what the cluster state alone rules out, such as the address of a node that is down."""
    for node in state.nodes:
        own = (node.status.address, node.data_address, *(item.address for item in node.host_usage.addresses))
        if address.name in own and not address.suspended:
            raise FailedPrecondition(f"{address.name} belongs to node {node.hostname}: use a free address")
    ingress = state.ingress_network()
    if ":" in address.name and ingress and not any(":" in item.subnet for item in ingress.subnets):
        raise FailedPrecondition(
            f"nothing would answer on {address.name}, because the ingress network has no IPv6: create it "
            "again with --ipv6, or use an IPv4 address"
        )


def admit(
    state: ClusterState, address: Address, surveys: Mapping[str, Survey], failures: Mapping[str, str]
) -> tuple[Floating, list[str]]:
    """Return the first state of a floating address, and warnings. Raises FailedPrecondition.

    Each node that satisfies the constraints has a survey, or in `failures` the reason why it gave none.
    """
    members = {}
    left_out = []
    for node in matching_nodes(state, address):
        survey = surveys.get(node.id)
        if survey is None:
            left_out.append(failures[node.id])
        elif not survey.source:
            left_out.append(f"node {node.hostname} is not on its network")
        else:
            _check_free(state, address, node.hostname, survey)
            if survey.has_keepalived:
                members[node.id] = FloatingMember(source=survey.source, state=STARTING)
            else:
                left_out.append(f"on node {node.hostname}, {NO_KEEPALIVED}")
    if not failures and not any(survey.source for survey in surveys.values()):
        raise FailedPrecondition(
            f"{address.name} is on no eligible node's network: use a free address of an Ethernet subnet that "
            "the nodes share. If they share none, use 'swarmpy address add --dns' or a load balancer"
        )
    if not members:
        raise FailedPrecondition(f"no node can hold {address.name}: {'; '.join(left_out)}")
    warnings = [f"not every node can hold {address.name}: {reason}" for reason in left_out]
    if len(members) == 1:
        warnings.append(f"only one node can hold {address.name}, so it has nowhere to move yet")
    return Floating(router_id=_free_router_id(state, address, surveys), members=members), warnings


def _check_free(state: ClusterState, address: Address, hostname: str, survey: Survey) -> None:
    subnet = ipaddress.ip_network(survey.subnet)
    if address.name in (str(subnet.network_address), str(subnet.broadcast_address)):
        raise FailedPrecondition(f"{address.name} is reserved in {subnet}: use a host's address")
    if holders(state, address):  # a node has kept it through a restore
        return
    if survey.is_local:
        raise FailedPrecondition(f"{address.name} belongs to node {hostname}: use a free address")
    if survey.answered_by:
        advice = "use a free address outside the DHCP range"
        if address.suspended:
            advice = "reconnect that machine if it is one of the nodes, or else stop the original cluster"
        raise FailedPrecondition(f"{address.name} is in use by {', '.join(survey.answered_by)}: {advice}")


def _free_router_id(state: ClusterState, address: Address, surveys: Mapping[str, Survey]) -> int:
    """Choose an ID that no VRRP instance on the nodes uses. Other machines never get the advertisements."""
    used = {other.floating.router_id for other in state.addresses if other.floating}
    for survey in surveys.values():
        used.update(survey.router_ids)
    free = [number for number in range(1, MAX_ROUTER_ID + 1) if number not in used]
    if not free:
        raise FailedPrecondition("every VRRP router ID is in use on this network: remove an instance")
    return free[zlib.crc32(address.name.encode()) % len(free)]
