"""Tracking of draining tasks and of the nodes that have not yet confirmed their removal.

The state lasts for one leader term. A new leader repeats the bounded wait for every task that is still
running but no longer desired.
"""

import logging
from collections.abc import Callable, Iterable
from dataclasses import replace
from math import inf
from typing import NamedTuple

from swarmpy.manager.dispatcher.table_cache import NetworkSync
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Task
from swarmpy.plan.network import draining, transfers
from swarmpy.plan.network.gaps import needs_withdrawal
from swarmpy.plan.nodes.status import has_connected
from swarmpy.plan.orchestrator.drain_delay import ACK_TIMEOUT, drain_delay
from swarmpy.ports import Clock
from swarmpy.state.cluster_state import ClusterState

logger = logging.getLogger(__name__)

ResponsiveNodes = Callable[[], Iterable[tuple[str, NetworkSync]]]
"""Returns (node ID, network sync state) for each open session that is not suspect."""
UnresponsiveNodes = Callable[[], Iterable[str]]
"""Returns the IDs of nodes that are suspect or have no session."""


class _Wait(NamedTuple):
    """What a task's last check was waiting for: that `holds` becomes false for each node in `nodes`."""

    node_id: str
    """The task's node."""
    nodes: set[str]
    holds: Callable[[NetworkSync], bool]


class DrainTracker:
    """Delays stopping a task until other nodes have stopped sending it traffic.

    `send_delay` returns the seconds for which the leader still holds back the other nodes' network tables.
    The timeout for their confirmation starts only after that delay.
    """

    def __init__(
        self,
        clock: Clock,
        others: ResponsiveNodes,
        lost: UnresponsiveNodes,
        send_delay: Callable[[], float] = lambda: 0.0,
    ) -> None:
        self._send_delay = send_delay
        self._clock = clock
        self._others = others
        self._lost = lost
        self._draining_tasks: dict[str, draining.DrainingTask] = {}
        self._finishing_since: dict[str, float] = {}
        """When the wait for each task's withdrawal began."""
        self._waits: dict[str, _Wait] = {}
        self._withdrawals: list[str] = []
        self._down_since: dict[str, float] = {}
        """Monotonic time at which each node went down, for nodes that were up in this term."""

    def stop_delay(
        self, state: ClusterState, task: Task, sent_state: TaskState | None, gap_version: int = 0
    ) -> float:
        """Return the seconds until the task may be stopped, or 0 if it may be stopped now.

        `gap_version` is the result of `GapTracker.opened_in`.
        """
        self._waits.pop(task.id, None)
        if not draining.needs_drain(task, sent_state):
            self._draining_tasks.pop(task.id, None)
            self._finishing_since.pop(task.id, None)
            return 0.0
        now = self._clock.monotonic()
        if needs_withdrawal(state, task):
            self._draining_tasks.pop(task.id, None)
            return self._withdrawal_delay(now, state, task, gap_version)
        self._finishing_since.pop(task.id, None)
        entry = self._draining_tasks.get(task.id)
        if entry is None:
            service = state.services.get(task.service_id)
            drain = drain_delay(service.view.labels if service else {})
            entry = draining.DrainingTask(task.id, task.version, now + self._send_delay(), drain)
        unconfirmed = []
        if entry.acked_at is None:
            network_ids = {attachment.network_id for attachment in task.networks}
            unconfirmed = self._unconfirmed_nodes(now, state, task, network_ids, entry.version)
        if entry.acked_at is None and (not unconfirmed or now >= entry.since + ACK_TIMEOUT):
            if unconfirmed:
                logger.warning(
                    "stopping task without drain confirmation: task=%s unconfirmed_nodes=%s",
                    task.name,
                    ", ".join(unconfirmed),
                )
            entry = replace(entry, acked_at=now)
            self._waits.pop(task.id, None)
        self._draining_tasks[task.id] = entry
        seconds = draining.remaining_wait(now, entry, unconfirmed)
        # During a gap, the requests in flight were already awaited before the withdrawal.
        if not gap_version and self._is_busy(task):
            timeout = draining.request_timeout(state, task)
            seconds = max(seconds, draining.remaining_request_wait(now, entry, timeout))
        if seconds <= 0:
            seconds = self._transfer_wait(now, state, entry, task)
        if seconds <= 0:
            del self._draining_tasks[task.id]
        return seconds

    def _is_busy(self, task: Task) -> bool:
        return bool(self._await_nodes(task, lambda sync: task.id in sync.busy_tasks))

    def _await_nodes(self, task: Task, holds: Callable[[NetworkSync], bool]) -> set[str]:
        """Return the responsive nodes for which `holds` is true.

        If there are any, they are recorded for `on_progress`, unless this check of the task has recorded a
        wait.
        """
        nodes = {key for key, sync in self._others() if holds(sync)}
        if nodes:
            self._waits.setdefault(task.id, _Wait(task.node_id, set(nodes), holds))
        return nodes

    def _withdrawal_delay(self, now: float, state: ClusterState, task: Task, gap_version: int) -> float:
        """Queue the task's withdrawal once the proxies are ready. Return the seconds until the next check.

        The proxies are ready when they hold new requests, and have no requests in flight to the task. Each of
        these waits has a timeout, as has the wait for the task to report its listeners.
        """
        since = self._finishing_since.setdefault(task.id, now)
        ingress = state.ingress_network()
        timeout = 0.0
        if task.status.listeners is None:
            timeout = draining.HOLD_SETUP_TIMEOUT
        elif gap_version and self._is_busy(task):
            timeout = draining.GAP_REQUEST_TIMEOUT
        elif gap_version and ingress and self._unconfirmed_nodes(now, state, task, {ingress.id}, gap_version):
            timeout = draining.HOLD_SETUP_TIMEOUT
        if since + timeout - now > draining.CLOCK_TOLERANCE:
            return since + timeout - now
        self._withdrawals.append(task.id)
        return draining.WITHDRAWAL_RETRY_INTERVAL

    def take_withdrawals(self) -> list[str]:
        """Return the IDs of the tasks that `stop_delay` has found due for `WithdrawTask`, and forget them."""
        due = self._withdrawals
        self._withdrawals = []
        return due

    def _transfer_wait(
        self, now: float, state: ClusterState, entry: draining.DrainingTask, task: Task
    ) -> float:
        """Return the seconds until the next check if the task stays to finish long transfers, or else 0."""
        is_transferring = self._await_nodes(task, lambda sync: task.id in sync.transferring_tasks)
        if not is_transferring or not transfers.may_finish_transfers(state, task):
            return 0.0
        remaining = draining.remaining_request_wait(now, entry, draining.TRANSFER_TIMEOUT)
        return min(remaining, draining.TRANSFER_CHECK_INTERVAL)

    def _unconfirmed_nodes(
        self, now: float, state: ClusterState, task: Task, network_ids: set[str], version: int
    ) -> list[str]:
        """Return the nodes that may still send the task traffic.

        A node whose daemon is down keeps load balancing with its last tables.
        """

        def is_stale(sync: NetworkSync) -> bool:
            return sync.may_be_stale(self._clock.monotonic(), network_ids, version)

        unconfirmed = self._await_nodes(task, is_stale)
        lost = {item for item in self._lost() if self._may_route_traffic(now, state, item)} - {task.node_id}
        if lost:
            ingress = state.ingress_network()
            on_ingress = ingress is not None and ingress.id in network_ids
            attached_nodes = {
                item.node_id for key in network_ids for item in (state.task_map_in(key) or {}).values()
            }
            unconfirmed |= lost if on_ingress else lost & attached_nodes
        # If only lost nodes are unconfirmed, record a wait without nodes. Any acknowledgement then causes a
        # new check, because it may come from a lost node that has reconnected.
        if unconfirmed:
            self._waits.setdefault(task.id, _Wait(task.node_id, set(), is_stale))
        return sorted(unconfirmed)

    def _may_route_traffic(self, now: float, state: ClusterState, node_id: str) -> bool:
        node = state.nodes[node_id]
        if not has_connected(node):
            return False
        down_now = node.status.state is NodeState.DOWN
        if down_now and node.description.unconfirmed:  # it was lost before the restore
            return False
        return not down_now or now - self._down_since.get(node_id, -inf) < draining.DOWN_NODE_GRACE

    def on_state_change(self, before: ClusterState, after: ClusterState) -> None:
        """Drop tasks that were deleted or whose node is down, and record which nodes just went down."""
        for task_id in [key for key in self._draining_tasks if not _is_on_live_node(after, key)]:
            del self._draining_tasks[task_id]
        for task_id in [key for key in self._finishing_since if not _is_on_live_node(after, key)]:
            del self._finishing_since[task_id]
        for task_id in self._waits.keys() - self._draining_tasks.keys() - self._finishing_since.keys():
            del self._waits[task_id]
        if before.nodes is not after.nodes:
            down_before = _down_nodes(before)
            down_now = _down_nodes(after)
            self._down_since |= dict.fromkeys(down_now - down_before, self._clock.monotonic())
            self._down_since = {key: since for key, since in self._down_since.items() if key in down_now}

    def on_progress(self, node_id: str, sync: NetworkSync, *, has_answered: bool) -> set[str]:
        """Record a node's progress, and return the nodes that have a task whose wait may be over.

        `has_answered` is true if the progress is an acknowledgement from the node. Only an acknowledgement
        can end a wait for lost nodes. Otherwise two sessions would wake each other for ever.
        """
        due = set()
        for wait in self._waits.values():
            has_caught_up = node_id in wait.nodes and not wait.holds(sync)
            if has_caught_up:
                wait.nodes.remove(node_id)
            if not wait.nodes and (has_caught_up or has_answered):
                due.add(wait.node_id)
        return due

    def task_ids(self) -> set[str]:
        """Return the tasks whose stop is being delayed."""
        return self._draining_tasks.keys() | self._finishing_since.keys()


def _is_on_live_node(state: ClusterState, task_id: str) -> bool:
    """Return whether the task exists and its node is not down. A recovered node gets a full update."""
    task = state.tasks.get(task_id)
    node = state.nodes.get(task.node_id) if task is not None else None
    return node is not None and node.status.state is not NodeState.DOWN


def _down_nodes(state: ClusterState) -> set[str]:
    return {node.id for node in state.nodes if node.status.state is NodeState.DOWN}
