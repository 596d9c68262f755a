"""Membership invariants: certificates, roles, Raft members and revocation."""

from collections.abc import Callable, Iterator
from typing import Any

from swarmpy.model.ids import node_id_of
from swarmpy.model.lifecycle import Role
from swarmpy.ports import Peer
from swarmpy.sim.checkers.base import Checker, CheckFailure, Transition
from swarmpy.sim.checkers.raft import RaftChecker
from swarmpy.sim.fakes.cluster_view import ClusterView
from swarmpy.sim.fakes.environment import SimMachine
from swarmpy.sim.runtime.network import Endpoint
from swarmpy.state.cluster_state import ClusterState

MANAGER_ONLY_METHODS = ("control.submit", "control.join_raft", "logs.subscribe")
"""RPCs restricted to managers. `raft` is excluded: it is authorized by member ID, and Raft rejects removed
IDs.
"""


class MembershipChecker(Checker):
    """Checks roles, certificates and Raft membership."""

    def __init__(
        self, cluster: ClusterView, raft: RaftChecker, machines_by_node: Callable[[], dict[str, SimMachine]]
    ) -> None:
        self._cluster = cluster
        self._raft = raft
        self._machines_by_node = machines_by_node
        self._sim = cluster.sim
        self.removed: dict[str, int] = {}
        """State version at which each node was removed, by node ID."""
        self.demoted: dict[str, int] = {}
        """State version at which each former manager became a worker, by node ID."""
        cluster.sim.net.on_request = self.on_request

    # ------------------------------------------------------------ safety

    def check_transition(self, transition: Transition) -> Iterator[CheckFailure]:
        """Check that removed and demoted nodes have left Raft, and that removed nodes do not return."""
        old = transition.old
        new = transition.new
        if old.nodes is new.nodes:
            return
        for key, before in old.nodes.rows.items():
            after = new.nodes.get(key)
            if after is None:
                self.removed[key] = new.version
                yield from self._check_left_raft(transition.machine, key, "was removed")
            elif before.role is Role.MANAGER and after.role is Role.WORKER:
                self.demoted[key] = new.version
                yield from self._check_left_raft(transition.machine, key, "was demoted")
            elif after.role is Role.MANAGER:
                self.demoted.pop(key, None)
        for key in new.nodes.rows:
            if key in self.removed:
                yield "removed-stays-out", f"removed node {key} is a member again"

    def _check_left_raft(self, machine_name: str, node_id: str, reason: str) -> Iterator[CheckFailure]:
        """Check that a manager left the Raft group before its demotion or removal took effect."""
        membership = self._raft.membership_of(machine_name)
        remaining = (
            [member.id for member in membership.members if node_id_of(member.id) == node_id]
            if membership
            else []
        )
        if remaining:
            yield "seat-is-lost", f"node {node_id} {reason} but is still Raft member {remaining[0]}"

    def on_request(self, transport: Endpoint, peer: Peer, method: str) -> Callable[[], None]:
        """Inspect a request or channel message before it is served. Return a callback to run afterwards.

        A manager that has applied a removal must serve the removed node nothing. One that has applied a
        demotion must not serve the demoted node manager-only RPCs.
        """
        if peer.node_id not in self.removed and peer.node_id not in self.demoted:
            return _noop  # allowed at any applied version
        version = self._applied_version(transport)
        reason = ""
        if self.removed.get(peer.node_id, version + 1) <= version:
            reason = "after applying its removal"
        elif method in MANAGER_ONLY_METHODS and self.demoted.get(peer.node_id, version + 1) <= version:
            reason = "after applying its demotion"
        if not reason:
            return _noop
        message = f"{transport.process.name} served {method} to node {peer.node_id} {reason}"
        return lambda: self._sim.report_violation("revoked-is-refused", message)

    def _applied_version(self, transport: Endpoint) -> int:
        machine = next(host for host in self._sim.machines.values() if host.host == transport.host)
        state = self._cluster.state_of(machine) if machine.process is transport.process else None
        return state.version if state is not None else 0

    # ------------------------------------------------------------ convergence

    def check_converged(self, state: ClusterState, exempt: frozenset[str]) -> Iterator[CheckFailure]:
        """Check that nodes, machines, roles, certificates and Raft members agree."""
        machines_by_node = self._machines_by_node()
        for node in state.nodes:
            if node.id not in machines_by_node:
                yield (
                    "lost-is-forgotten",
                    f"node {node.hostname} ({node.id}) is listed but no machine runs it",
                )
                continue
            member: Any = getattr(machines_by_node[node.id].program_state.get("node"), "_member", None)
            if member is None:
                yield "is-member", f"node {node.hostname} is not running as a cluster member"
                continue
            certified_role = member._identity.certificate.role
            if not certified_role == node.role.api_name == node.view.role:
                yield (
                    "role-follows",
                    (
                        f"roles of node {node.hostname} differ: desired={node.view.role} "
                        f"actual={node.role.api_name} certificate={certified_role}"
                    ),
                )
            if (member.control is not None) != (node.role is Role.MANAGER) or member.problem:
                yield "role-follows", f"node {node.hostname} is not running in its role: {member.problem}"
        unknown = [machine.name for key, machine in machines_by_node.items() if key not in state.nodes]
        unjoined = [
            machine.name
            for machine in self._sim.machines.values()
            if machine not in machines_by_node.values()
        ]
        if unknown or unjoined:
            yield "is-member", f"{(unknown or unjoined)[0]} is not a cluster member"
        yield from self._check_raft_members(state)

    def _check_raft_members(self, state: ClusterState) -> Iterator[CheckFailure]:
        leader = next((machine for machine in self._sim.running if machine.is_leader()), None)
        membership = self._raft.membership_of(leader.name) if leader is not None else None
        if membership is None:
            return
        voters = sorted(node_id_of(member_id) for member_id in membership.voters())
        managers = sorted(node.id for node in state.nodes if node.role is Role.MANAGER)
        if voters != managers or len(membership.members) != len(managers):
            yield "seats-match", f"managers are {managers}, but Raft voters are {voters}"
        listed = sorted(node.id for node in state.nodes if node.manager_address)
        if listed != managers:
            yield "seats-match", f"managers are {managers}, but only {listed} have a manager address"


def _noop() -> None:
    """Do nothing: the request is allowed."""
