"""Invariants of the membership: certificates, roles and seats, at every step and at rest.

What belongs here: who may still be served, who may sit in the log, what certificates say. What does not: the
log itself (raft.py), tasks (tasks.py, slots.py), doing any of it (sim/workloads/operator.py).
"""

from __future__ import annotations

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
from swarmpy.state.snapshot import ClusterState

MANAGER_ONLY_METHODS = ("control.submit", "control.join_raft", "logs.subscribe")
"""What only a manager may ask. Not `raft`: a seat is what counts there, and the log refuses spent ones."""


class MembershipChecker(Checker):
    """Checks roles, certificates and Raft membership. `held` returns the machines by node id."""

    def __init__(
        self, cluster: ClusterView, raft: RaftChecker, machines_by_node: Callable[[], dict[str, SimMachine]]
    ) -> None:
        self._cluster = cluster
        self._raft = raft
        self._machines_by_node = machines_by_node
        self._sim = cluster.sim
        self.removed: dict[str, int] = {}
        """Nodes that were removed, and the version of the world since when."""
        self.demoted: dict[str, int] = {}
        """Nodes that are workers after they were managers, and since when."""
        cluster.sim.net.on_request = self.on_request

    # ------------------------------------------------------------ at every step

    def check_transition(self, transition: Transition) -> Iterator[CheckFailure]:
        """Check that removed and demoted nodes have left Raft, and that removed nodes do not return."""
        old, new = transition.old, transition.new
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
                yield "removed-stays-out", f"node {key} is a member again after it was removed"

    def _check_left_raft(self, machine_name: str, node_id: str, reason: str) -> Iterator[CheckFailure]:
        """A demoted manager has lost its seat before its role changes (37)."""
        membership = self._raft.membership_of(machine_name)
        remaining = (
            [member.id for member in membership.members if node_id_of(member.id) == node_id]
            if membership
            else []
        )
        if remaining:
            yield "seat-is-lost", f"node {node_id} {reason} but still has the seat {remaining[0]}"

    def on_request(self, transport: Endpoint, peer: Peer, method: str) -> Callable[[], None]:
        """A request or a message of a channel is about to be served; the result is called when it was.

        A manager that knows of a removal serves the removed node nothing (34), and one that knows of a
        demotion serves the demoted node nothing that is for managers.
        """
        if peer.node_id not in self.removed and peer.node_id not in self.demoted:
            return _noop  # whatever this manager knows
        version = self._applied_version(transport)
        reason = ""
        if self.removed.get(peer.node_id, version + 1) <= version:
            reason = "which it knows to be removed"
        elif method in MANAGER_ONLY_METHODS and self.demoted.get(peer.node_id, version + 1) <= version:
            reason = "which it knows to be no manager any more"
        if not reason:
            return _noop
        message = f"{transport.process.name} serves {method} to node {peer.node_id}, {reason}"
        return lambda: self._sim.report_violation("revoked-is-refused", message)

    def _applied_version(self, transport: Endpoint) -> int:
        machine = next(host for host in self._sim.machines.values() if host.host == transport.host)
        state = self._cluster.state_of(machine) if machine.process is transport.process else None
        return state.version if state is not None else 0

    # ------------------------------------------------------------ at rest

    def check_converged(self, state: ClusterState, exempt: frozenset[str]) -> Iterator[CheckFailure]:
        """What a cluster that had time to settle must look like."""
        machines_by_node = self._machines_by_node()
        for node in state.nodes:
            if node.id not in machines_by_node:
                yield "lost-is-forgotten", f"node {node.hostname} ({node.id}) is on no machine"
                continue
            member: Any = getattr(machines_by_node[node.id].program_state.get("node"), "_member", None)
            if member is None:
                yield "is-member", f"the machine of node {node.hostname} takes no part"
                continue
            certified_role = member._identity.certificate.role
            if not certified_role == node.role.api_name == node.view.role:  # (35)
                yield "role-follows", (f"node {node.hostname} is wanted a {node.view.role}, is a "
                                       f"{node.role.api_name}, and its certificate says {certified_role}")  # fmt: skip
            if (member.control is not None) != (node.role is Role.MANAGER) or member.problem:
                yield "role-follows", f"node {node.hostname} does not act as its role: {member.problem}"
        unknown = [machine.name for key, machine in machines_by_node.items() if key not in state.nodes]
        unjoined = [
            machine.name
            for machine in self._sim.machines.values()
            if machine not in machines_by_node.values()
        ]
        if unknown or unjoined:
            yield "is-member", f"{(unknown or unjoined)[0]} is no member of the cluster"
        yield from self._check_raft_members(state)

    def _check_raft_members(self, state: ClusterState) -> Iterator[CheckFailure]:
        leader = next((machine for machine in self._sim.running if machine.is_leader()), None)
        membership = self._raft.membership_of(leader.name) if leader is not None else None
        if membership is None:
            return
        voters = sorted(node_id_of(member_id) for member_id in membership.voters())
        managers = sorted(node.id for node in state.nodes if node.role is Role.MANAGER)
        if voters != managers or len(membership.members) != len(managers):
            yield "seats-match", f"managers are {managers}, seats are taken by {voters}"
        listed = sorted(node.id for node in state.nodes if node.manager_address)
        if listed != managers:
            yield "seats-match", f"managers are {managers}, but only {listed} are listed with an address"


def _noop() -> None:
    """Nothing is wrong with serving this."""
