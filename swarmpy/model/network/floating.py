"""Floating addresses: what is stored about one, and what the leader and the nodes tell each other."""

import msgspec

from swarmpy.model.calls import NodeCall
from swarmpy.model.codec import StrictStruct


class FloatingMember(StrictStruct, frozen=True, kw_only=True):
    """What a node last reported about a floating address. The fields are those of `MemberReport`."""

    source: str = ""
    state: str = ""
    health: str = ""
    error: str = ""


class Floating(StrictStruct, frozen=True, kw_only=True):
    """The part of an `Address` that only a floating IP address has."""

    router_id: int = 0
    """The VRRP virtual router ID, from 1 to 255."""
    members: dict[str, FloatingMember] = {}
    """By node ID. VRRP elects the holder, so this only records the outcome."""
    drained_holder: str = ""
    """The ID of the node that was last drained while it held the address. It may still have connections."""

    @property
    def holders(self) -> set[str]:
        """The IDs of the nodes that were last known to hold the address."""
        return {node_id for node_id, member in self.members.items() if member.state == HOLDER}


STARTING = "starting"
"""The state of a node that has not seen the end of its first election."""
HOLDER = "holder"
STANDBY = "standby"
STOPPED = "stopped"
"""The state of a node on which keepalived does not run for the address."""
STATES = (STARTING, HOLDER, STANDBY, STOPPED)


class Assignment(msgspec.Struct, frozen=True, kw_only=True):
    """A floating address that a node may hold."""

    address: str
    router_id: int
    peers: tuple[str, ...] = ()
    """The addresses from which the other members advertise."""
    suspended: bool = False
    """After a restore, a node goes on as it was if it already takes part, and otherwise does not begin."""
    drained_holder: str = ""
    """The source address of the member to which the holder relays connections that it does not know."""
    rivals: tuple[str, ...] = ()
    """The underlay addresses of the preferred members that it is cut from. Both ends would become holders."""


class FloatingAssignments(msgspec.Struct, frozen=True, kw_only=True, tag="floating-addresses"):
    """All floating addresses of a node. The leader sends them in each session, and when they change."""

    addresses: tuple[Assignment, ...] = ()
    draining: bool = False
    ineligible: tuple[str, ...] = ()
    """The cluster's other floating addresses. A node hands these over, but drops a removed one at once."""


class MemberReport(msgspec.Struct, frozen=True, kw_only=True):
    """A node's part in one floating address."""

    source: str = ""
    """The node's own address on the floating address's network, or "" if it has none there."""
    state: str = STARTING
    health: str = ""
    """How well it would serve visitors, or "" if that is not known yet."""
    error: str = ""
    """Why it is stopped, or else what it finds wrong with the address."""


class FloatingReport(msgspec.Struct, frozen=True, kw_only=True, tag="floating-report"):
    """A node's reports by address. It sends them in each session, and when they change."""

    addresses: dict[str, MemberReport] = {}


class SurveyRequest(msgspec.Struct, frozen=True):
    """Asks a node what its network knows of an address."""

    address: str


class Survey(msgspec.Struct, frozen=True, kw_only=True):
    """What a node has found out about an address by asking and listening on its network."""

    source: str = ""
    """The node's own address on that network, or "" if it is not on it."""
    subnet: str = ""
    is_local: bool = False
    """Whether the node has the address itself."""
    answered_by: tuple[str, ...] = ()
    """The MAC addresses of the other machines that answer for it."""
    advertised_by: tuple[str, ...] = ()
    """The senders of VRRP advertisements for it."""
    router_ids: tuple[int, ...] = ()
    """The virtual router IDs of all advertisements that arrived."""
    has_keepalived: bool = True


SURVEY = NodeCall("address.survey", SurveyRequest, Survey, timeout=15.0)
