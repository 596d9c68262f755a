"""A node's part in the election of a holder: whether it may take part, and with which VRRP priority.

A standby takes the address only from a holder with a lower priority. Equally healthy nodes have the same, so
the address stays where it is, and it has a holder even if every node is unhealthy.
"""

from swarmpy.model.network.floating import Assignment, Survey

OK = "ok"
DRAINING = "draining"
CUT_OFF = "cut-off"
FAILING = "failing"
PRIORITIES = {OK: 240, DRAINING: 210, CUT_OFF: 120, FAILING: 90}
"""By health. A draining node still serves everything, and one that is cut off may serve something."""
LEAVING_PRIORITY = 20
LEASE_SECONDS = 60
LEASE_PENALTY = 60
"""What a node loses once its daemon has been away for LEASE_SECONDS, since its routes are getting stale."""
FAILURE_SECONDS = 2.0
"""How long the health path must fail. A proxy that has crashed is started again sooner."""
STEADY_SECONDS = 5.0
"""How long a contact must have lasted to count. Two holders meet sooner after a partition has healed."""
NO_KEEPALIVED = "keepalived is not installed: install the package keepalived"


def health(*, serves: bool | None, draining: bool, cut_off: bool) -> str:
    """Return the key of PRIORITIES that applies, or "" while a new daemon finds out whether it `serves`."""
    if serves is None:
        return ""
    if not serves:
        return FAILING
    if cut_off:
        return CUT_OFF
    return DRAINING if draining else OK


def priority(current_health: str, *, holds: bool, contacts: int) -> int | None:
    """Return the VRRP priority, or None to leave it as it is.

    A partition has a holder on each side. `contacts` counts the signs of being on the cluster's side, and
    decides between the two when they meet. Only a holder adds them, so losing them moves nothing.
    """
    if not current_health:
        return None
    return PRIORITIES[current_health] + (contacts if holds else 0)


def why_not_start(assignment: Assignment, survey: Survey) -> str:
    """Return why the node must stay out of the election, or "".

    A node that does not hear the holder would make itself a second one. That also stops a node that was away
    while the address was removed and given to another machine.
    """
    if not survey.has_keepalived:
        return NO_KEEPALIVED
    if survey.is_local:
        return "the address is configured on this node by something else: remove it there"
    if survey.answered_by and set(survey.advertised_by).isdisjoint(assignment.peers):
        return (
            f"{', '.join(survey.answered_by)} answers for the address, but no holder's advertisements "
            "arrive: if that is a node, allow IP protocol 112 (VRRP) between the nodes"
        )
    return ""


def network_fault(survey: Survey) -> str:
    """Return what a survey by a holder or a standby shows to be wrong, or ""."""
    if survey.is_local and survey.answered_by:
        return (
            f"{', '.join(survey.answered_by)} answers for the address too: take it off that machine, and "
            "out of the DHCP range"
        )
    if not survey.is_local and survey.advertised_by and not survey.answered_by:
        return (
            "the network does not deliver the address to its holder: turn off its anti-spoofing filter or, "
            "in a cloud, use the provider's load balancer"
        )
    return ""
