"""Adds reason codes to the replies of managers before 0.5.0, which sent only text.

The phrases are those of the released versions, so they stay as they are when a message is reworded.
"""

from __future__ import annotations

from swarmpy.features.maintenance.plan.cluster import Json
from swarmpy.model.reasons import DepartureReason, ProblemReason

_OUTCOMES = {
    "Would lose quorum": ProblemReason.LOSES_QUORUM,
    "Would stay down": ProblemReason.STAYS_DOWN,
    "Would be degraded": ProblemReason.DEGRADED,
    "Would start without its data": ProblemReason.LOSES_DATA,
}


def finding_reason(finding: Json) -> str:
    """Return the `ProblemReason` of what the doctor says of a node's loss."""
    if "reason" in finding:
        return str(finding["reason"])
    outcome, _, cause = finding["label"].partition(": ")
    if cause == "lost quorum":
        return ProblemReason.DOWN_WITHOUT_QUORUM
    return _OUTCOMES.get(outcome, ProblemReason.OTHER)


def departure_reason(departure: Json) -> str:
    """Return the `DepartureReason` of a slot in a drain's progress."""
    if "reason" in departure:
        return str(departure["reason"])
    if "nothing else serves its routes" in departure.get("error", ""):
        return DepartureReason.SERVES_ROUTES
    return DepartureReason.OTHER
