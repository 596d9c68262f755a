"""Task and node states, and the valid task state transitions.

Task states have SwarmKit's numeric values and only increase, so comparing them compares progress. The manager
owns the desired state and the observed states NEW to ASSIGNED; the node's agent owns the rest.
"""

from enum import IntEnum


class TaskState(IntEnum):
    """Observed or desired state of a task. A task's state never decreases."""

    NEW = 0
    PENDING = 64
    ASSIGNED = 192
    ACCEPTED = 256
    PREPARING = 320
    READY = 384
    STARTING = 448
    RUNNING = 512
    COMPLETE = 576
    SHUTDOWN = 640
    FAILED = 704
    REJECTED = 768
    REMOVE = 800
    ORPHANED = 832

    @property
    def api_name(self) -> str:
        """The state's name in the Docker API."""
        return self.name.lower()


STATE_BY_NAME = {state.api_name: state for state in TaskState}

DESIRED_STATES = (
    TaskState.READY,
    TaskState.RUNNING,
    TaskState.COMPLETE,
    TaskState.SHUTDOWN,
    TaskState.REMOVE,
)
"""Valid desired states, in the order in which they may be set."""

TERMINAL = frozenset(
    {
        TaskState.COMPLETE,
        TaskState.SHUTDOWN,
        TaskState.FAILED,
        TaskState.REJECTED,
        TaskState.ORPHANED,
    }
)
"""Observed states in which the task's container has stopped permanently."""

HOLDING_RESOURCES = frozenset(
    state for state in TaskState if TaskState.ASSIGNED <= state <= TaskState.RUNNING
)
"""Observed states in which a task is assigned and not terminal, and so holds its reservations and ports."""

_AGENT_STATES = (
    TaskState.ACCEPTED,
    TaskState.PREPARING,
    TaskState.READY,
    TaskState.STARTING,
    TaskState.RUNNING,
)
_FINAL_STATES = (TaskState.COMPLETE, TaskState.SHUTDOWN, TaskState.FAILED, TaskState.REJECTED)


def _build_transitions() -> dict[TaskState, frozenset[TaskState]]:
    table: dict[TaskState, frozenset[TaskState]] = {
        TaskState.NEW: frozenset({TaskState.PENDING, TaskState.ASSIGNED, TaskState.SHUTDOWN}),
        TaskState.PENDING: frozenset({TaskState.ASSIGNED, TaskState.SHUTDOWN}),
        TaskState.ASSIGNED: frozenset({*_AGENT_STATES, *_FINAL_STATES, TaskState.ORPHANED}),
    }
    for position, state in enumerate(_AGENT_STATES):
        # Reports are coalesced on a slow link, so states may be skipped but never revisited.
        table[state] = frozenset({*_AGENT_STATES[position + 1 :], *_FINAL_STATES, TaskState.ORPHANED})
    for state in TERMINAL:
        table[state] = frozenset()
    table[TaskState.REMOVE] = frozenset()
    return table


TRANSITIONS = _build_transitions()
"""For each observed state, the states that may directly follow it in the cluster state."""


MESSAGE_ENFORCED = "task rejected by constraint enforcer"
"""Status message of a task evicted because its node no longer satisfies it. Kept after the task stops."""
UNHEALTHY = "unhealthy container"
"""Docker's error for a container that failed its health check."""

SELF_TERMINATED = frozenset({TaskState.COMPLETE, TaskState.FAILED, TaskState.REJECTED})
"""Terminal states that a task reaches without being shut down."""


def is_valid_transition(old: TaskState, new: TaskState) -> bool:
    """Return whether the observed state may change from `old` to `new`. No change is always valid."""
    return new == old or new in TRANSITIONS[old]


def holds_resources(observed: TaskState) -> bool:
    """Return whether a task in this state holds resources on its node."""
    return observed in HOLDING_RESOURCES


MESSAGE_DOWN = "heartbeat failure"
MESSAGE_LEFT = "node left the swarm"
"""The status message of a node that is down because it left."""
MESSAGE_TOO_OLD = "its version of swarmpy is too old"
"""The `problem` in the description of a node whose last session was refused for that."""
MESSAGE_SHUTTING_DOWN = "host is shutting down"
"""The problem that a node reports while it stops its tasks for a shutdown, and then its status message.
Leaders of all versions give no new tasks to a node with a problem.
"""


class NodeState(IntEnum):
    """A node's state as seen by the leader.

    DISCONNECTED means *suspect*: the session broke or missed heartbeats. The node gets no new tasks, but
    keeps its current ones until it is DOWN.
    """

    UNKNOWN = 0
    READY = 1
    DISCONNECTED = 2
    DOWN = 3

    @property
    def api_name(self) -> str:
        """The state's name in the Docker API."""
        return self.name.lower()


class Availability(IntEnum):
    """A node's availability, as set by the operator."""

    ACTIVE = 0
    PAUSE = 1
    DRAIN = 2

    @property
    def api_name(self) -> str:
        """The availability's name in the Docker API."""
        return self.name.lower()


class Role(IntEnum):
    """A node's role in the cluster."""

    WORKER = 0
    MANAGER = 1

    @property
    def api_name(self) -> str:
        """The role's name in the Docker API."""
        return self.name.lower()
