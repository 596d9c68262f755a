"""Invariants of updates and rollbacks (21), over each step of the store and at rest.

What belongs here: how many slots are under way, what a start-first update may stop, pauses, what a rollback
brings back, whether an update ends as its failure action says. What does not: restarts and real containers
(slots.py), a single world at rest (tasks.py).

An update is judged by the first task that each slot got by it. It failed if it ended by itself before it had
run for the monitor time; that its machine lost its power, or its node was given up, is no failure.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field

from swarmpy.model.lifecycle import TERMINAL, NodeState, TaskState
from swarmpy.model.objects import Service, Task, UpdateStatus
from swarmpy.model.specs import UpdateConfig
from swarmpy.plan.agent.tasks.container import TASK_LABEL
from swarmpy.plan.orchestrator.restart_policy import ended_itself
from swarmpy.sim.checkers.base import Broken
from swarmpy.sim.checkers.tasks import may_hold
from swarmpy.sim.fakes.containers import Container
from swarmpy.state.snapshot import Snapshot

Place = tuple[str, int | str]
"""Service and slot, or service and node."""
PAUSED = ("paused", "rollback_paused")
GOING = ("updating", "rollback_started")
BY_HAND = "manually requested rollback"
NO_PREVIOUS = "there is no previous spec"
BLAMED = "failure or early termination of task "


@dataclass(slots=True)
class Record:
    """What is known of a service beside the store."""

    previous: tuple[str, int] | None = None
    """The spec and its version that a rollback has to bring back."""
    made: set[str] = field(default_factory=set)
    """Its tasks that were made since its present version came."""


class UpdateWatch:
    """See the file's charter. `tasks`: every task that ever was, as it was last."""

    def __init__(self, tasks: Mapping[str, Task]) -> None:
        self._tasks = tasks
        self._records: dict[str, Record] = {}
        self.renewing: set[str] = set()
        """Tasks with which an update began on their slot, and what replaced those."""
        self.unlucky: set[str] = set()
        """Tasks whose container ended with its machine."""
        self.ends: dict[str, int] = {}
        """How often updates came to each of their states: tells the tests what is played."""

    def lost(self, container: Container) -> None:
        """A container ended with its machine. One that was found to be ill was to end anyway."""
        if container.health != "unhealthy":
            self.unlucky.add(container.labels.get(TASK_LABEL, ""))

    def step(self, old: Snapshot, new: Snapshot, fresh: Iterable[Task]) -> Iterator[Broken]:
        """A batch changed the world, and made these tasks."""
        for key, service in new.services.rows.items():
            before = old.services.get(key)
            if before is not service:
                yield from self._changed(before, service)
        taken: set[str] = set()
        for task in fresh:
            if task.service_id not in new.services:
                continue
            made = self._records[task.service_id].made
            former = self._tasks.get(task.replaces)
            if former and (
                former.spec_version != task.spec_version or (former.id in made and former.id in self.renewing)
            ):
                self.renewing.add(task.id)
            if task.spec_version == new.services[task.service_id].spec_version:
                made.add(task.id)
            if _renews(old, new, task):
                taken.add(task.service_id)
        for key in sorted(taken):
            yield from self._goes_on(old, new, new.services[key])

    # ------------------------------------------------------------ specs and states

    def _changed(self, old: Service | None, new: Service) -> Iterator[Broken]:
        """A service is new, or not what it was."""
        record = self._records.setdefault(new.id, Record())
        if old is None:
            return
        if new.spec_version != old.spec_version:
            record.made = set()
        was, now = old.update, new.update
        if now is not None and (was is None or was.state != now.state):
            self.ends[now.state] = self.ends.get(now.state, 0) + 1
        back = now is not None and now.state == "rollback_started" and now != was
        if back and now is not None:
            yield from self._taken_back(record, old, new, now)
        elif new.spec != old.spec:
            # Who scales while an update goes on, or is paused, can still take it back.
            if new.spec_version != old.spec_version or was is None or was.state not in ("updating", "paused"):
                record.previous = old.spec, old.spec_version
        elif now is not None and now != was:
            yield from self._came_to(new, was, now)
        elif was is not None and now is None:
            yield "update-state", f"the update of {new.name} is forgotten, though nobody changed the service"

    def _taken_back(
        self, record: Record, old: Service, new: Service, status: UpdateStatus
    ) -> Iterator[Broken]:
        """A rollback brings back exactly what was there before."""
        if (new.spec, new.spec_version) != record.previous:
            yield "rollback-restores", f"a rollback of {new.name} brings back another spec than it had before"
        if status.message == BY_HAND:
            record.previous = old.spec, old.spec_version
            return
        record.previous = None  # two specs that fail are not exchanged for ever
        if (
            _settings(old).failure_action != "rollback"
            or old.update is None
            or old.update.state != "updating"
        ):
            yield "failure-action", f"the update of {new.name} is rolled back, which nobody asked for"
        yield from self._blamed(new, status)

    def _came_to(self, service: Service, was: UpdateStatus | None, now: UpdateStatus) -> Iterator[Broken]:
        """An update of the same spec is in another state."""
        if was is not None and was.state in PAUSED:
            yield "paused-stays", f"the update of {service.name} is {now.state} after a pause, by itself"
        if now.state not in PAUSED:
            return
        action = _settings(service).failure_action
        if NO_PREVIOUS in now.message and self._records[service.id].previous:
            yield "rollback-restores", f"{service.name} had another spec before, but is not rolled back to it"
        if action == "continue" or (action == "rollback" and "cannot be rolled back" not in now.message):
            yield (
                "failure-action",
                f"the update of {service.name} is {now.state}; its failure action is {action}",
            )
        yield from self._blamed(service, now)

    def _blamed(self, service: Service, status: UpdateStatus) -> Iterator[Broken]:
        """An update is given up for a task that failed, and not for one whose machine did."""
        blamed = self._tasks.get(status.message.partition(BLAMED)[2].partition(";")[0])
        if blamed is None:
            yield "update-blames", f"{service.name} is {status.state} for no task: {status.message}"
        elif blamed.id in self.unlucky:
            yield "update-blames", f"{service.name} is {status.state}, but {blamed.name} lost its machine"

    # ------------------------------------------------------------ pace

    def _goes_on(self, old: Snapshot, new: Snapshot, service: Service) -> Iterator[Broken]:
        """A batch took more slots into an update: not of one that is paused, and no more than are allowed."""
        was = old.services.get(service.id)
        if was and was.update and was.update.state in PAUSED and was.spec == service.spec:
            yield (
                "paused-stays",
                f"the update of {service.name} is {was.update.state}, and takes another slot",
            )
        allowed, flying = _settings(service).parallelism, self._flying(old, new, service)
        if 0 < allowed < flying:
            yield "update-parallelism", (f"the update of {service.name} has {flying} slots under way, "
                                         f"{allowed} are allowed")  # fmt: skip

    def _flying(self, old: Snapshot, world: Snapshot, service: Service) -> int:
        """Slots with a task of the present version, made in place of another, where no task of this version
        has run or ended yet since it came, be it forgotten since. Who lost its node and found no room
        elsewhere holds up no others."""
        made = self._records[service.id].made
        begun = {place_of(task) for task in world.tasks_of(service.id)
                 if task.id in made and task.id in self.renewing
                 and task.desired <= TaskState.RUNNING and not _held_back(world, task)
                 and not self._is_stranded(old, world, task)}  # fmt: skip
        done = {place_of(self._tasks[key]) for key in made
                if self._tasks[key].status.state >= TaskState.RUNNING or key not in world.tasks}  # fmt: skip
        return len(begun - done)

    def _is_stranded(self, old: Snapshot, new: Snapshot, task: Task) -> bool:
        """Whether the task waited for room because the node of the one before it is lost or drained, be it in
        the same batch."""
        known, before = old.tasks.get(task.id), self._tasks.get(task.replaces)
        if known is None or known.status.state >= TaskState.ASSIGNED or before is None or not before.node_id:
            return False
        nodes = [world.nodes.get(before.node_id) for world in (old, new)]
        return any(
            one is None or one.status.state is NodeState.DOWN or one.view.availability == "drain"
            for one in nodes
        )

    # ------------------------------------------------------------ at rest

    def rest(self, world: Snapshot, excused: Iterable[str]) -> Iterator[Broken]:
        """Every update has ended, and as its failure action says. `excused`: ids of services that cannot have
        all that they want."""
        for service in world.services:
            status = service.update
            if status is None or status.state in PAUSED or service.id in excused:
                continue
            if status.state in GOING and any(may_hold(service, node) for node in world.nodes):
                yield "update-ends", f"the update of {service.name} is still {status.state}"
            config = _settings(service)
            if config.failure_action == "continue":
                continue
            failed = [task for task in self._firsts(service, status) if _failed(task, config)]
            places = {place_of(task) for task in self._tasks.values() if task.service_id == service.id}
            if failed and len(failed) / len(places) > config.max_failure_ratio:
                yield "failure-action", (f"the update of {service.name} is {status.state}, though "
                                         f"{failed[0].name} and {len(failed) - 1} others failed")  # fmt: skip

    def _firsts(self, service: Service, status: UpdateStatus) -> list[Task]:
        """The first task that each slot got by the present update, in place of another version's. Whoever
        asks for it again after a pause begins it anew."""
        firsts: dict[Place, Task] = {}
        for key in self._records[service.id].made:
            task = self._tasks[key]
            former, known = self._tasks.get(task.replaces), firsts.get(place_of(task))
            renewed = former is not None and former.spec_version != task.spec_version
            if (
                renewed
                and task.created_at >= status.started_at
                and (known is None or task.created_at < known.created_at)
            ):
                firsts[place_of(task)] = task
        return [firsts[place] for place in sorted(firsts)]


def place_of(task: Task) -> Place:
    """The slot that the task fills."""
    return task.service_id, task.slot or task.node_id


def _settings(service: Service) -> UpdateConfig:
    """What applies to the present update. Without any, one slot at a time."""
    rolls_back = service.update is not None and service.update.state.startswith("rollback")
    view = service.view
    return (view.rollback_config if rolls_back else view.update_config) or UpdateConfig(parallelism=1)


def overlaps(service: Service) -> bool:
    """Whether the present update starts new tasks beside the old ones."""
    return _settings(service).order == "start-first"


def _failed(task: Task, config: UpdateConfig) -> bool:
    return ended_itself(task) and task.ran_for < config.monitor


def _held_back(world: Snapshot, task: Task) -> bool:
    """Whether the task of a global service waits for its node, which takes nothing new at present, or has no
    Engine."""
    node = world.nodes.get(task.node_id)
    waits = not task.slot and task.status.state < TaskState.ASSIGNED
    return (
        waits and node is not None and (node.view.availability != "active" or bool(node.description.trouble))
    )


def _renews(old: Snapshot, new: Snapshot, task: Task) -> bool:
    """Whether a new task was made by an update, in place of one that could have gone on."""
    before, now = old.tasks.get(task.replaces), new.tasks.get(task.replaces)
    if before is None or now is None:
        return False  # only what ended goes from the history
    node = new.nodes.get(before.node_id)
    taken_back = now.status.state is TaskState.SHUTDOWN and before.status.state < TaskState.ASSIGNED
    return (before.spec_version != task.spec_version and before.desired == TaskState.RUNNING
            and before.status.state not in TERMINAL
            and (now.status.state not in TERMINAL or taken_back)
            and node is not None and node.status.state is not NodeState.DOWN
            and node.view.availability != "drain")  # fmt: skip


def taken_out_early(old: Snapshot, new: Snapshot, before: Task, after: Task) -> Iterator[Broken]:
    """A start-first update stops a task only when another runs in its slot."""
    service, node = new.services.get(after.service_id), new.nodes.get(after.node_id)
    if service is None or node is None or not overlaps(service):
        return
    stopped = before.desired == TaskState.RUNNING and after.desired == TaskState.SHUTDOWN
    healthy = after.status.state is TaskState.RUNNING and node.status.state is not NodeState.DOWN
    if not stopped or not healthy or node.view.availability == "drain":
        return
    beside = [
        one for one in new.tasks_of(service.id) if place_of(one) == place_of(after) and one is not after
    ]
    if not any(one.status.state is TaskState.RUNNING for one in beside):
        yield "start-first", f"task {after.name} is stopped before another runs in its slot"
