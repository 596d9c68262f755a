"""Carries out a service's planned moves, start-first and at the pace of its update settings.

Each replacement is created for its planned node, and the drainer stops the old task once it runs. Unlike a
drain, a rebalance is optional: it ends at the first problem, and never stops a task that has no successor.
"""

from msgspec.structs import replace

from swarmpy.model.lifecycle import TERMINAL, NodeState, TaskState, holds_resources
from swarmpy.model.objects import RebalanceMove, RebalanceStatus, Service, Task
from swarmpy.model.specs import SECOND
from swarmpy.plan.nodes import sickness
from swarmpy.plan.nodes.status import availability, is_active, is_reachable
from swarmpy.plan.orchestrator import moves
from swarmpy.plan.orchestrator.failures import failure_message
from swarmpy.plan.orchestrator.restart import replacement_reason
from swarmpy.plan.orchestrator.slot_index import SlotIndex
from swarmpy.plan.orchestrator.slots import is_stopped, new_task, retire
from swarmpy.plan.orchestrator.update_index import PLACEMENT_TIMEOUT
from swarmpy.plan.rebalance import obstacles
from swarmpy.plan.rebalance.planner import requirements
from swarmpy.plan.rebalance.progress import CANCELLED, COMPLETED, FAILED, MoveProgress, is_running, track
from swarmpy.plan.scheduler.filters import build_node_info, rejection_reason
from swarmpy.plan.types import EMPTY_PLAN, Plan
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

Outcome = tuple[str, str]
"""The final state of a rebalance, and its message."""


def advance(now: int, state: ClusterState, service: Service, slot_index: SlotIndex) -> Plan:
    """Start the moves that are due, or end the rebalance. Deadlines are checked once a second."""
    if service.rebalance is None:
        return EMPTY_PLAN
    mover = _Mover(now, state, service, service.rebalance)
    if outcome := mover.outcome():
        return mover.end(*outcome)
    changes: list[Change] = []
    for move in mover.due():
        task = new_task(
            now, state, service, slot_index.slots[move.slot], origin="rebalance", replaces=move.task
        )
        labels = {moves.STARTED_LABEL: str(now), moves.REBALANCE_LABEL: str(service.rebalance.started_at)}
        cause = f"rebalance: moves slot {move.slot} from node {node_name(state, move.source)}"
        changes.append(Put(replace(task, node_id=move.target, labels=labels), cause))
    return Plan(tuple(changes), mover.tick + SECOND)


class _Mover:
    """One service's running rebalance, in one cluster state."""

    def __init__(self, now: int, state: ClusterState, service: Service, status: RebalanceStatus) -> None:
        self._now = now
        self._state = state
        self._service = service
        self._status = status
        self.tick = now - now % SECOND
        self._items = track(state, service)
        self._required = requirements(state, service)

    def outcome(self) -> Outcome | None:
        """Return how the rebalance ends, or None if it goes on."""
        if reason := self._superseded():
            return CANCELLED, reason
        for item in self._items:
            if outcome := self._problem(item):
                return outcome
        for move in self._next_moves():
            if (reason := self._rejection(move)) and not self._may_clear(move):
                return FAILED, f"{self._name(move)} no longer fits on node {self._target(move)}: {reason}"
        olds = (self._state.tasks.get(item.move.task) for item in self._items)
        if all(item.done and item.old is None for item in self._items) and all(
            old is None or is_stopped(self._state, old) for old in olds
        ):
            return COMPLETED, ""
        return None

    def due(self) -> list[RebalanceMove]:
        """Return the moves to start now."""
        return [move for move in self._next_moves() if not self._rejection(move)]

    def end(self, result: str, message: str) -> Plan:
        """Withdraw the unfinished replacements, then record the result."""
        cause = f"rebalance {result}: {message}" if message else f"rebalance {result}"
        changes: list[Change] = [
            Put(retire(item.new, self._now), cause)
            for item in self._items
            if item.new is not None and not item.done and self._is_dispensable(item.new, item.old)
        ]
        planned = tuple(replace(item.move, done=item.done) for item in self._items)
        status = replace(self._status, state=result, message=message, completed_at=self._now, moves=planned)
        return Plan((*changes, Put(replace(self._service, rebalance=status), cause)))

    def _is_dispensable(self, new: Task, old: Task | None) -> bool:
        """Return whether a move's new task can be stopped when the move is abandoned.

        An assigned replacement stays if its slot now needs one. A pending one could wait forever, because it
        is bound to its node.
        """
        serving = old is not None and not replacement_reason(self._state, old)
        return new.desired <= TaskState.RUNNING and (serving or new.status.state < TaskState.ASSIGNED)

    def _superseded(self) -> str:
        service = self._service
        if service.spec_version != self._status.spec_version:
            return "the service was updated"
        if service.view.replicas != self._status.replicas:
            return f"the service was scaled to {service.view.replicas}"
        return obstacles.opted_out(service) or obstacles.busy(self._state, service)

    def _problem(self, item: MoveProgress) -> Outcome | None:
        move = item.move
        new = item.new
        name = self._name(move)
        where = self._target(move)
        node = self._state.nodes.get(move.target)
        if new is not None and new.status.state in TERMINAL:
            return FAILED, f"the replacement of {name} failed on node {where}: {failure_message(new)}"
        if node is None or not is_reachable(node):
            return FAILED, f"node {where} {'is down' if node else 'was removed'}"
        if item.done:
            return None
        if sickness.is_overdue(self.tick, node):
            return FAILED, sickness.describe(node)
        if not is_active(node):
            return CANCELLED, f"node {where} was set to {availability(node).api_name}"
        if item.old is None or replacement_reason(self._state, item.old):
            return CANCELLED, f"{name} stopped before it was moved"
        if new is None:
            return None
        waited = self.tick - new.created_at
        unplaced = new.status.state < TaskState.ASSIGNED and node.status.state == NodeState.READY
        timeout = moves.move_timeout(self._service.view.labels) or moves.DEFAULT_TIMEOUT
        if waited > timeout or (
            unplaced and self.tick - max(new.created_at, node.status.since) > PLACEMENT_TIMEOUT
        ):
            detail = f": {new.status.err}" if new.status.err else ""
            return FAILED, (
                f"the replacement of {name} on node {where} is still {new.status.state.api_name} after "
                f"{waited // SECOND} s{detail}"
            )
        return None

    def _next_moves(self) -> list[RebalanceMove]:
        """Return the moves whose turn it is."""
        config = self._service.view.update
        waiting = [item.move for item in self._items if item.new is None]
        if config.parallelism:
            active = sum(
                not item.done or item.new.state_since + config.delay > self._now
                for item in self._items
                if item.new is not None
            )
            waiting = waiting[: max(0, config.parallelism - active)]
        return [move for move in waiting if not self._waits_for_room(move)]

    def _waits_for_room(self, move: RebalanceMove) -> bool:
        """Return whether a move that was planned earlier has yet to take a task off this one's target."""
        if not (self._required.cpus or self._required.memory or self._required.generic):
            return False
        for service in filter(is_running, self._state.services):
            status = service.rebalance
            if status is None:
                continue
            for other in status.moves:
                is_earlier = (status.started_at, other.order) < (self._status.started_at, move.order)
                if is_earlier and other.source == move.target:
                    task = self._state.tasks.get(other.task)
                    if task is not None and holds_resources(task.status.state):
                        return True
        return False

    def _rejection(self, move: RebalanceMove) -> str:
        info = build_node_info(self._state.nodes[move.target], 0, self._state.tasks_on(move.target))
        return rejection_reason(self._required, info, self._service.id)

    def _may_clear(self, move: RebalanceMove) -> bool:
        """Return whether the target is reconnecting, as after a leader change, or has stopping tasks."""
        return self._state.nodes[move.target].status.state != NodeState.READY or any(
            task.desired > TaskState.RUNNING and holds_resources(task.status.state)
            for task in self._state.tasks_on(move.target)
        )

    def _name(self, move: RebalanceMove) -> str:
        return f"{self._service.name}.{move.slot}"

    def _target(self, move: RebalanceMove) -> str:
        return node_name(self._state, move.target)
