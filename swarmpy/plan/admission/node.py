"""Admission of node commands: join, status updates, role changes, leave and removal."""

from collections.abc import Mapping

from msgspec.structs import replace

from swarmpy.model import conditions
from swarmpy.model.commands import (
    DaemonStopping,
    JoinNode,
    LeaveCluster,
    ObserveHostAlive,
    ObserveNode,
    RemoveNode,
    RenewCertificate,
    Result,
    SetRole,
    UpdateNode,
)
from swarmpy.model.errors import FailedPrecondition, InvalidArgument, OutOfSequence
from swarmpy.model.lifecycle import MESSAGE_LEFT, MESSAGE_SHUTTING_DOWN, NodeState, Role
from swarmpy.model.network import addressing, paths
from swarmpy.model.objects import Liveness, Node, NodeDescription, NodeStatus, RevokedNode
from swarmpy.model.objects.nodes import bounded_writers
from swarmpy.model.specs import NodeSpec, compact_json, node_view
from swarmpy.plan import devices, levels
from swarmpy.plan.admission.cluster import require_cluster, require_node
from swarmpy.plan.admission.node_warnings import node_warnings
from swarmpy.plan.allocator import pools, ports
from swarmpy.plan.declaration import ROUTINE, Admitted, Declaration, WithVoters
from swarmpy.plan.network import host_usage
from swarmpy.plan.nodes import duplicates
from swarmpy.plan.nodes.liveness import RESTART_GRACE, extended_timeout, with_liveness
from swarmpy.plan.nodes.sickness import problem_since
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState

MESSAGE_RESTARTING = "daemon is restarting"
ROLES = ("worker", "manager")
AVAILABILITIES = ("active", "pause", "drain")
REVOCATION_GRACE_NS = 7 * 24 * 3600 * 1_000_000_000
"""As in SwarmKit, a removed node stays revoked until a week after its certificate expires."""


def join(now: int, state: ClusterState, command: JoinNode) -> Admitted:
    """Add a node whose token has been verified and whose certificate has been issued."""
    require_cluster(state)
    if command.availability not in AVAILABILITIES:
        raise InvalidArgument(f"invalid Availability: {command.availability!r} is not active, pause or drain")
    _check_underlay(state, command.id, command.data_address or command.address)
    _check_outside_subnets(state, command.address, command.data_address)
    node = Node(
        id=command.id,
        spec=compact_json({"Role": command.role.api_name, "Availability": command.availability}),
        role=command.role,
        role_requested_at=now,
        role_version=now,
        description=NodeDescription(hostname=command.hostname, feature_level=command.feature_level),
        status=NodeStatus(state=NodeState.UNKNOWN, address=command.address, since=now),
        certificate=command.certificate,
        data_address=command.data_address,
        listen_port=command.listen_port,
    )
    if command.role is Role.MANAGER:
        _check_listen_port(state, node, "join with a different --listen-addr")
    joined = Put(node, f"joined with the {command.role.api_name} token")
    return [joined, *duplicates.clear_notices(state, command.address)], Result(id=node.id)


def _check_underlay(state: ClusterState, node_id: str, address: str) -> None:
    """Require the same underlay IP version as on the other nodes: a VXLAN device supports only one."""
    if state.cluster and state.cluster.wireguard and state.cluster.wireguard.active:
        return  # VXLAN uses the tunnel's addresses
    own_address = pools.canonical(address)
    # Filter on the text first: parsing thousands of addresses takes tens of milliseconds.
    mismatched = [
        row
        for row in state.nodes.rows.values()
        if (vtep := row.vtep) and (":" in vtep) != (":" in own_address)
    ]
    for node in sorted(mismatched, key=lambda item: item.id):
        other = pools.canonical(node.vtep) if node.id != node_id else ""
        if own_address and other and node.status.state is not NodeState.DOWN:
            families = ("IPv6", "IPv4") if ":" in own_address else ("IPv4", "IPv6")
            raise InvalidArgument(
                f"this node's data path uses {families[0]} ({own_address}), but node {node.hostname} "
                f"uses {families[1]} ({other}), and overlay networks cannot mix the two: join with "
                f"--data-path-addr set to an {families[1]} address of this node"
            )


def _check_outside_subnets(state: ClusterState, address: str, data_address: str = "") -> None:
    """Reject a node address inside a network's subnet. Network admission checks the converse."""
    for flag, value in (("--advertise-addr", address), ("--data-path-addr", data_address)):
        own_address = pools.canonical(value)
        if not own_address:
            continue
        for network in state.networks:
            subnet = next(
                (
                    subnet.subnet
                    for subnet in network.subnets
                    if addressing.in_subnet(own_address, subnet.subnet)
                ),
                "",
            )
            if subnet:
                raise InvalidArgument(
                    f"this node's address {own_address} is in {subnet}, the subnet of network "
                    f"{network.name}: tasks on that network and this node could not reach each other; "
                    f"join with {flag} set to an address outside the subnet, or recreate the network "
                    "with another subnet"
                )


def update(now: int, state: ClusterState, command: UpdateNode, voters: Mapping[str, bool]) -> Admitted:
    """Admit POST /nodes/{id}/update. A demotion that would lose quorum is rejected. Demoting a non-voting
    manager, such as any other manager after --force-new-cluster, does not affect quorum.
    """
    node = require_node(state, command.node)
    if command.version not in (node.version, node.spec_version):
        raise OutOfSequence
    spec = node_view(command.spec)
    _validate(spec)
    if spec.role == "worker" and node.view.role == "manager":
        _check_demotion(state, node, voters)
    if spec.role == "manager" and node.view.role == "worker":
        if levels.is_too_old(state, node.description):
            reason, fix = levels.too_old_reason(node.description), levels.too_old_fix(node.description)
            raise FailedPrecondition(f"node {node.hostname} cannot be a manager: {reason}; {fix}")
        _check_listen_port(state, node, "rejoin the node with a different --listen-addr")
    requested_at = node.role_requested_at if spec.role == node.view.role else now
    updated = replace(node, spec=command.spec, role_requested_at=requested_at, spec_version=state.version + 1)
    return [Put(updated, "node update")], Result(id=node.id, warnings=node_warnings(state, node, updated))


def _validate(spec: NodeSpec) -> None:
    if spec.role not in ROLES:
        raise InvalidArgument(f'invalid Role: "{spec.role}" is not worker or manager')
    if spec.availability not in AVAILABILITIES:
        raise InvalidArgument(f'invalid Availability: "{spec.availability}" is not active, pause or drain')


def _check_listen_port(state: ClusterState, node: Node, hint: str) -> None:
    """Reject a manager whose listen port is published: the routing mesh would intercept it on every node."""
    publisher = ports.ingress_ports(state).get(("tcp", node.listen_port))
    if publisher is not None:
        raise FailedPrecondition(
            f"node {node.hostname} cannot be a manager: it listens on port {node.listen_port}, which "
            f"service '{publisher.name}' ({publisher.id}) publishes on every node through the routing "
            f"mesh; {hint}, or publish the service on another port"
        )


def _check_demotion(state: ClusterState, node: Node, voters: Mapping[str, bool]) -> None:
    managers = [other for other in state.nodes if other.view.role == "manager"]
    if len(managers) == 1:
        raise FailedPrecondition("attempting to demote the last manager of the swarm")
    # Managers that are already being demoted do not count: their demotion is applied first.
    remaining = [voters[other.id] for other in managers if other.id != node.id and other.id in voters]
    if node.id in voters and sum(remaining) < len(remaining) // 2 + 1:
        reason = (
            f"{sum(remaining)} of {len(remaining)} remaining managers are reachable"
            if remaining
            else "no other manager is a voting member; wait until one has joined, or promote another node"
        )
        raise FailedPrecondition(
            f"can't remove member from the raft: this would result in a loss of quorum ({reason})"
        )


def remove(now: int, state: ClusterState, command: RemoveNode) -> Admitted:
    """Admit DELETE /nodes/{id}: delete the node and revoke its certificates."""
    cluster = require_cluster(state)
    node = require_node(state, command.node)
    if node.manager_address or node.view.role == "manager":
        raise FailedPrecondition(
            f"node {node.id} is a cluster manager and is a member of the raft cluster. "
            "It must be demoted to worker before removal"
        )
    if node.status.state is NodeState.READY and not command.force:
        raise FailedPrecondition(f"node {node.id} is not down and can't be removed")
    expires_at = now + max(cluster.view.certificate_ns, cluster.longest_certificate_ns) + REVOCATION_GRACE_NS
    unexpired = tuple(entry for entry in cluster.revoked if entry.until > now)
    updated = replace(cluster, revoked=(*unexpired, RevokedNode(node.id, expires_at)))
    cause = "node rm --force" if command.force else "node rm"
    return [Put(updated, cause), Delete("node", node.id, cause)], Result(id=node.id)


def renew_certificate(_now: int, state: ClusterState, command: RenewCertificate) -> Admitted:
    """Record a node's new certificate."""
    node = require_node(state, command.node)
    return [Put(replace(node, certificate=command.certificate), "certificate renewed")], Result(id=node.id)


def set_role(_now: int, state: ClusterState, command: SetRole) -> Admitted:
    """Record a role or Raft membership change that has been carried out."""
    node = require_node(state, command.node)
    granted_at = node.role_version if command.role is node.role else node.role_requested_at
    updated = replace(
        node, role=command.role, role_version=granted_at, manager_address=command.manager_address
    )
    if updated == node:
        return [], Result(id=node.id)
    cause = "became a Raft member" if command.manager_address else f"role changed to {command.role.api_name}"
    return [Put(updated, cause)], Result(id=node.id)


def observe(now: int, cluster_state: ClusterState, command: ObserveNode) -> Admitted:
    """Record the dispatcher's observation of a node. A DOWN node stays DOWN until it is READY again."""
    node = require_node(cluster_state, command.node)
    status = node.status
    state = command.state
    if status.state is NodeState.DOWN and state is not NodeState.READY:
        state = NodeState.DOWN
    unchanged = state is status.state
    grace_until = 0 if state is NodeState.READY else status.grace_until
    message = MESSAGE_RESTARTING if state is NodeState.DISCONNECTED and now < grace_until else command.message
    is_notice = state is NodeState.READY and bool(message)
    new_status = NodeStatus(
        state=state,
        message=status.message if unchanged and not is_notice else message,
        address=_resolve_address(cluster_state, node, command.address),
        since=status.since if unchanged else now - command.silent_ns,
        grace_until=grace_until,
        extended_timeout=status.extended_timeout if unchanged else 0,
    )
    liveness = node.description.liveness
    if state is NodeState.READY and liveness is not None:
        liveness = Liveness(losses=liveness.losses, lost_at=liveness.lost_at) if liveness.losses else None
    description = command.description or node.description
    description = replace(
        description,
        broken_paths=paths.bounded(description.broken_paths),
        path_verdict=node.description.path_verdict,
        unconfirmed=node.description.unconfirmed,
        liveness=liveness,
        problem_since=problem_since(now, node, description.problem),
        conditions=conditions.sanitize(description.conditions),
        incidents=conditions.sanitize_incidents(description.incidents),
        boot_id=conditions.printable(description.boot_id),
        foreign_writers=bounded_writers(description.foreign_writers),
    )
    if description.host is not None and description.host != node.description.host:
        description = replace(description, host=host_usage.sanitize(description.host))
    if description.devices is not None and description.devices != node.description.devices:
        description = replace(description, devices=devices.sanitize(description.devices))
    if description.disk is not None:
        description = replace(description, disk=description.disk.sanitized())
    updated = replace(node, status=new_status, description=description)
    if _has_rebooted(node.description, description) and levels.gate_is_open(cluster_state):
        updated = replace(updated, rebooted_at=now)
    if updated == node:
        return [], Result(id=node.id)
    return [Put(updated, command.message or f"observed as {state.api_name}")], Result(id=node.id)


def _has_rebooted(old: NodeDescription, new: NodeDescription) -> bool:
    """Return whether a node's boot ID has changed.

    A boot ID from a restored backup does not count, because it is too old to show a recent reboot.
    """
    return bool(old.boot_id and new.boot_id) and old.boot_id != new.boot_id and not old.unconfirmed


def record_host_alive(now: int, state: ClusterState, command: ObserveHostAlive) -> Admitted:
    """Record a probe's result. An answer extends the timeout of a suspect or unknown node."""
    node = updated = require_node(state, command.node)
    liveness = node.liveness
    is_probed = node.status.state in (NodeState.UNKNOWN, NodeState.DISCONNECTED) or liveness.may_serve
    if is_probed and liveness.host_answers is not command.answered:
        updated = with_liveness(node, replace(liveness, host_answers=command.answered, host_since=now))
    timeout = extended_timeout(now, state, node) if command.answered else 0
    if timeout > node.status.extended_timeout:
        updated = replace(updated, status=replace(node.status, extended_timeout=timeout))
    if updated is node:
        return [], Result(id=node.id)
    host = "but the host answers" if command.answered else "and the host does not answer"
    return [Put(updated, f"daemon is unresponsive, {host} TCP probes")], Result(id=node.id)


def _resolve_address(state: ClusterState, node: Node, reported: str) -> str:
    """Return the reported address, or the previous one if other nodes could not send to the new one."""
    if reported in ("", node.status.address):
        return node.status.address
    try:
        _check_underlay(state, node.id, node.data_address or reported)
    except InvalidArgument:
        return node.status.address
    return reported


def record_daemon_exit(now: int, state: ClusterState, command: DaemonStopping) -> Admitted:
    """Record a daemon shutdown. A restarting daemon gets a grace period, because its containers keep running.
    Before a host shutdown they have been stopped, so the node is marked down immediately.
    """
    node = require_node(state, command.node)
    if command.host_shutdown:
        status = replace(
            node.status, state=NodeState.DOWN, message=MESSAGE_SHUTTING_DOWN, since=now, grace_until=0
        )
        down = replace(node, status=status, description=replace(node.description, problem=""))
        return [Put(down, MESSAGE_SHUTTING_DOWN)], Result(id=node.id)
    status = replace(node.status, grace_until=now + RESTART_GRACE)
    if status.state is NodeState.DISCONNECTED:
        status = replace(status, message=MESSAGE_RESTARTING)
    return [Put(replace(node, status=status), MESSAGE_RESTARTING)], Result(id=node.id)


def leave(now: int, state: ClusterState, command: LeaveCluster) -> Admitted:
    """Mark a node that left as down immediately. It stays listed until it is removed."""
    node = require_node(state, command.node)
    status = NodeStatus(state=NodeState.DOWN, message=MESSAGE_LEFT, address=node.status.address, since=now)
    deletions: list[Change] = [
        Delete("guest", key, "node left the swarm") for key in sorted(state.standalones_on(node.id) or ())
    ]
    return [Put(replace(node, status=status), "swarm leave"), *deletions], Result(id=node.id)


def desired_role(node: Node) -> Role:
    """Return the role requested in the node's spec."""
    return Role.MANAGER if node.view.role == "manager" else Role.WORKER


COMMANDS = (
    Declaration(JoinNode, join),
    Declaration(UpdateNode, WithVoters(update)),
    Declaration(RemoveNode, remove),
    Declaration(RenewCertificate, renew_certificate, audit=ROUTINE),
    Declaration(SetRole, set_role, audit=ROUTINE),
    Declaration(ObserveNode, observe, audit=ROUTINE),
    Declaration(ObserveHostAlive, record_host_alive, audit=ROUTINE),
    Declaration(DaemonStopping, record_daemon_exit, audit=ROUTINE),
    Declaration(LeaveCluster, leave, audit=ROUTINE),
)
