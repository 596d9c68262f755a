"""Planted bugs in managers and agents, which only the cluster scenario exposes."""

import asyncio
import dataclasses
from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from swarmpy.agent.local_state import LocalState
from swarmpy.agent.session import Session
from swarmpy.manager.control import ManagerControl
from swarmpy.model import messages as m
from swarmpy.model.commands import AnyCommand, Command, Result, UpdateService
from swarmpy.model.errors import Unavailable
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Task
from swarmpy.plan.admission import service
from swarmpy.plan.agent.tasks import in_place, reconcile
from swarmpy.plan.declaration import CommandTable, Declaration
from swarmpy.plan.orchestrator import lost_nodes
from swarmpy.plan.orchestrator.slots import with_state
from swarmpy.plan.scheduler import filters
from swarmpy.sim.mutants import (
    checkpoints,
    features,
    membership,
    network,
    owner,
    repairs,
    replication,
    slow_nodes,
    updates,
    volumes,
)
from swarmpy.sim.mutants.base import BUGS, Patch, bug
from swarmpy.state.cluster_state import ClusterState

WRITE_TIMEOUT = 0.5
"""Virtual seconds that a mutated manager waits for a write."""
LEADER_FAULTS = ("partition", "isolate-leader", "kill-leader", "pause-leader", "slow-net")


@bug("world-unread", "a manager serves reads from its local state", scenario="cluster", faults=LEADER_FAULTS)
def _stale_state_read() -> list[Patch]:
    async def stale(self: ManagerControl) -> ClusterState:
        return self._store.state

    return [(ManagerControl, "read_state", stale)]


@bug("places-anywhere", "tasks are placed on drained or down nodes", scenario="cluster")
def _places_anywhere() -> list[Patch]:
    return [(filters, "is_ready", lambda node: True)]


@bug(
    "restarts-afresh",
    "an agent gives every restart a new container",
    scenario="cluster",
    faults=("container-dies",),
)
def _restarts_afresh() -> list[Patch]:
    return [(in_place, "offer", lambda *_: None)]


@bug("overbooks", "the scheduler ignores existing reservations", scenario="cluster")
def _overbooks() -> list[Patch]:
    add_task = filters.NodeInfo.add_task

    def mutated(self: Any, task: Any, required: Any) -> None:
        available = self.cpus, self.memory
        add_task(self, task, required)
        self.cpus, self.memory = available

    return [(filters.NodeInfo, "add_task", mutated)]


@bug(
    "status-unacknowledged",
    "an agent drops a task status before it is acknowledged",
    scenario="cluster",
    faults=("resets", "reset-all", "kill-leader"),
)
def _status_unacknowledged() -> list[Patch]:
    async def mutated(self: Any, channel: Any) -> None:
        items = tuple(self._pending.items())
        self._pending = {}
        self._batch_number += 1
        await channel.send(m.to_body(m.StatusBatch(number=self._batch_number, items=items)))

    return [
        (Session, "_send_statuses", mutated),
        (LocalState, "statuses", lambda self: []),
        (reconcile, "must_report_again", lambda *_, full: False),
    ]


def _patch_submit_timeout(on_timeout: Callable[[ManagerControl], Result]) -> list[Patch]:
    submit = ManagerControl.submit

    async def mutated(self: ManagerControl, command: AnyCommand) -> Result:
        work = asyncio.ensure_future(submit(self, command))
        await asyncio.wait({work}, timeout=WRITE_TIMEOUT)
        return work.result() if work.done() else on_timeout(self)

    return [(ManagerControl, "submit", mutated)]


@bug(
    "hopes",
    "a slow write is reported as successful",
    scenario="cluster",
    faults=LEADER_FAULTS,
)
def _timeout_reports_success() -> list[Patch]:
    return _patch_submit_timeout(lambda control: Result(index=control._store.state.version))


@bug(
    "despairs",
    "a slow write is reported as failed but still applied",
    scenario="cluster",
    faults=LEADER_FAULTS,
)
def _timeout_reports_failure() -> list[Patch]:
    def refuse(control: ManagerControl) -> Result:
        raise Unavailable("request timed out")

    return _patch_submit_timeout(refuse)


@bug("overwrites", "service updates skip the version check", scenario="cluster")
def _overwrites() -> list[Patch]:
    find = CommandTable.find

    def mutated(now: int, state: ClusterState, command: UpdateService) -> Any:
        known = state.services.get(command.service)
        return service.update(now, state, replace(command, version=known.version) if known else command)

    def find_mutated(table: CommandTable, command: Command) -> Declaration[Any]:
        found = find(table, command)
        return dataclasses.replace(found, admit=mutated) if isinstance(command, UpdateService) else found

    return [(CommandTable, "find", find_mutated)]


@bug("speaks-for-nodes", "the leader marks tasks of a removed node as failed", scenario="cluster")
def _speaks_for_nodes() -> list[Patch]:
    def mutated(task: Task, now: int, state: TaskState, message: str) -> Task:
        return with_state(task, now, TaskState.FAILED if state is TaskState.ORPHANED else state, message)

    return [(lost_nodes, "with_state", mutated)]


ALL_BUGS = BUGS
"""The bugs of all scenarios."""
BUG_MODULES = (
    checkpoints.__name__,
    features.__name__,
    membership.__name__,
    network.__name__,
    owner.__name__,
    replication.__name__,
    updates.__name__,
    volumes.__name__,
    slow_nodes.__name__,
    repairs.__name__,
)
"""Modules imported to register their bugs."""
