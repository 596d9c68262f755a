"""Root CA rotation, in three phases that each end when every node has confirmed them.

| Phase  | Nodes trust | Certificates are issued by |
|--------|-------------|----------------------------|
| trust  | old and new | old                        |
| issue  | old and new | new                        |
| retire | new         | new                        |

A node confirms a phase once its effect is on disk. Nodes are therefore never more than one phase apart, and
any two of them accept each other, whichever of them restart or stay offline.
"""

import hashlib
from dataclasses import dataclass, field

from msgspec.structs import replace

from swarmpy.model.commands import ConfirmRotation, Result
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Cluster, Node, RootRotation
from swarmpy.plan.declaration import ROUTINE, Admitted, Declaration
from swarmpy.plan.network import key_rotation
from swarmpy.plan.types import EMPTY_PLAN, Plan
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

PHASES = ("trust", "issue", "retire")


@dataclass(frozen=True, slots=True)
class Authorities:
    """The CA that issues certificates, the roots that nodes trust, and the key of the other root among them
    (or ""). All are PEM.
    """

    cert: str
    bundle: str
    key: str = field(repr=False)
    other_key: str = field(default="", repr=False)


def authorities(cluster: Cluster) -> Authorities:
    """Return the authorities of the current phase."""
    rotation = cluster.root_rotation
    if rotation is None or rotation.phase == "retire":
        return Authorities(cluster.root_cert, cluster.root_cert, cluster.root_key)
    both = rotation.old_cert + rotation.new_cert
    if rotation.phase == "trust":
        return Authorities(rotation.old_cert, both, cluster.root_key, rotation.new_key)
    return Authorities(rotation.new_cert, both, rotation.new_key, cluster.root_key)


def step_id(rotation: RootRotation) -> str:
    """Identify the current phase of this rotation, so that a late confirmation counts for no other."""
    return f"{rotation.phase}-{hashlib.sha256(rotation.new_cert.encode()).hexdigest()[:16]}"


def participants(state: ClusterState) -> list[Node]:
    """Return the nodes that take part, by name. One that has left is still listed but has no certificate."""
    nodes = (node for node in state.nodes if not _has_left(node))
    return sorted(nodes, key=lambda node: (node.hostname, node.id))


def _has_left(node: Node) -> bool:
    return node.status.state is NodeState.DOWN and node.status.has_left


def waiting_for(state: ClusterState, rotation: RootRotation) -> list[Node]:
    """Return the nodes that have not confirmed the current phase."""
    confirmed = set(rotation.confirmed)
    return [node for node in participants(state) if node.id not in confirmed]


def has_completed(rotation: RootRotation, node: Node, phase: str) -> bool:
    """Return whether the node has nothing left to do for `phase`."""
    if phase == rotation.phase:
        return node.id in rotation.confirmed or _has_left(node)
    return PHASES.index(phase) < PHASES.index(rotation.phase)


def advice(node: Node) -> str:
    """Return what an operator must do about a node that is waited for; "" if it should follow by itself."""
    remove = f"remove it with 'swarmpy node rm {node.id}'"
    if node.view.role == "manager":
        remove = f"demote and {remove}"
    if node.status.state is not NodeState.READY:
        return f"it is {node.status.state.api_name}: start it, or {remove}"
    return ""


def check_start(state: ClusterState) -> None:
    """Raise FailedPrecondition unless a rotation can start.

    One that is still in its first phase is replaced, because no certificate depends on its root yet.
    """
    rotation = state.cluster.root_rotation if state.cluster else None
    if rotation is not None and rotation.phase != "trust":
        waiting = waiting_for(state, rotation)
        raise FailedPrecondition(
            "a root CA rotation is in progress and nodes already use its certificates: rotate again when it "
            "has finished" + (f"; it is waiting for {_names(waiting)}" if waiting else "")
        )


def confirm(_now: int, state: ClusterState, command: ConfirmRotation) -> Admitted:
    """Record that a node has completed the current phase. Any other confirmation changes nothing."""
    cluster = state.cluster
    result = Result(id=command.node)
    if cluster is None or (rotation := cluster.root_rotation) is None or command.step != step_id(rotation):
        return [], result
    if command.node in rotation.confirmed or command.node not in state.nodes:
        return [], result
    updated = replace(rotation, confirmed=(*rotation.confirmed, command.node))
    return [Put(replace(cluster, root_rotation=updated), "a node confirmed a CA rotation phase")], result


def plan(_now: int, state: ClusterState) -> Plan:
    """Begin the next phase, or finish, once no node is waited for."""
    cluster = state.cluster
    if cluster is None or (rotation := cluster.root_rotation) is None or waiting_for(state, rotation):
        return EMPTY_PLAN
    if rotation.phase == "trust":
        updated = replace(cluster, root_rotation=replace(rotation, phase="issue", confirmed=()))
        return Plan((Put(updated, "all nodes trust the new root CA"),))
    if rotation.phase == "issue":
        return Plan((Put(_retire(cluster, rotation), "all nodes have certificates of the new root CA"),))
    return Plan((Put(replace(cluster, root_rotation=None), "root CA rotation finished"),))


def _retire(cluster: Cluster, rotation: RootRotation) -> Cluster:
    """Replace the old root's key and the secrets that were stored with it."""
    return replace(
        cluster,
        root_cert=rotation.new_cert,
        root_key=rotation.new_key,
        worker_token=rotation.worker_token,
        manager_token=rotation.manager_token,
        network_keys=key_rotation.reseed(cluster.network_keys, rotation.network_seed),
        root_rotation=RootRotation(phase="retire", old_cert=rotation.old_cert, new_cert=rotation.new_cert),
    )


def _names(nodes: list[Node]) -> str:
    return ", ".join(node.hostname for node in nodes)


COMMANDS = (Declaration(ConfirmRotation, confirm, audit=ROUTINE),)
