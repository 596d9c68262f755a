"""The feature gate, which lets this version and the previous release work together during an upgrade.

Each version has a feature level, which its nodes report. The cluster has one too: once every node has this
version, plan/cluster/upgrade.py raises it, which opens the gate. Whatever the previous release would misread
waits for that. Each release deletes the checks of the gate before it; see docs/design/adding-a-kind.md.
"""

from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.objects import Node, NodeDescription
from swarmpy.state.cluster_state import ClusterState

VERSIONS = ("0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0", "0.9.0", "0.10.0")
"""The first version of swarmpy with each level."""
FEATURE_LEVEL = len(VERSIONS) - 1
"""The level of this version."""
PREVIOUS_LEVEL = FEATURE_LEVEL - 1
"""The level of the previous release, which is the only one that this version works with."""
VERSION, PREVIOUS_VERSION = VERSIONS[FEATURE_LEVEL], VERSIONS[PREVIOUS_LEVEL]


def gate_is_open(state: ClusterState) -> bool:
    """Return whether the upgrade to this version is complete, so that what is new in it may be used."""
    return state.cluster is not None and state.cluster.feature_level >= FEATURE_LEVEL


def require_gate(state: ClusterState, feature: str) -> None:
    """Raise FailedPrecondition unless the gate is open. `feature` is a plural noun for the message."""
    if gate_is_open(state):
        return
    older = sorted(node.hostname for node in older_nodes(state))
    advice = f"upgrade {', '.join(older)}" if older else "try again in a moment"
    raise FailedPrecondition(f"{feature} need swarmpy {VERSION} on every node: {advice}")


def older_nodes(state: ClusterState) -> list[Node]:
    """Return the nodes that last reported an earlier version."""
    return [node for node in state.nodes if node.description.feature_level < FEATURE_LEVEL]


def oldest_level(state: ClusterState) -> int:
    """Return the lowest level with which a node may join or have a session."""
    return FEATURE_LEVEL if gate_is_open(state) else PREVIOUS_LEVEL


def is_too_old(state: ClusterState, description: NodeDescription) -> bool:
    """Return whether the cluster refuses the version that a node last reported."""
    return bool(description.swarmpy_version) and description.feature_level < oldest_level(state)


def too_old_reason(description: NodeDescription) -> str:
    """Return why a node with this description is refused."""
    version = description.swarmpy_version
    return f"swarmpy {version} is too old for this cluster, which runs {VERSION}"


def too_old_fix(description: NodeDescription) -> str:
    """Return how to bring a refused node back."""
    if description.feature_level >= PREVIOUS_LEVEL:
        return f"run 'swarmpy node upgrade {description.hostname}'"
    return (
        f"a cluster is upgraded through {PREVIOUS_VERSION}, or all daemons at once, which restarts no "
        f"container; stop this node's daemon and run deploy/install.sh of {VERSION} there"
    )
