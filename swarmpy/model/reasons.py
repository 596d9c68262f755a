"""The reason codes that the API sends beside a message, so that clients need not search its text."""

from enum import StrEnum


class ProblemReason(StrEnum):
    """Tells problems of one kind apart."""

    OTHER = ""
    FAILING = "failing"
    UNHEALTHY = "unhealthy"
    SLOW_START = "slow-start"
    LAST_RUN_FAILED = "last-run-failed"
    # What the loss of nodes would do:
    LOSES_QUORUM = "loses-quorum"
    LOSES_DATA = "loses-data"
    LACKS_MEMORY = "lacks-memory"
    DEGRADED = "degraded"
    STAYS_DOWN = "stays-down"
    DOWN_WITHOUT_QUORUM = "down-without-quorum"
    """No leader would replace the service's tasks, so it is not known whether another node could run them."""


class DepartureReason(StrEnum):
    """Why a task stays on a node that it should leave."""

    OTHER = ""
    SERVES_ROUTES = "serves-routes"
    """It has nowhere to go, and nothing else serves its routes."""
    NODE_PROBLEM = "node-problem"
    """It was told to stop, and the node's disk or Engine has failed."""
