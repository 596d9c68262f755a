"""Derives the timeline's events from changes of the cluster state.

Events take their times from the state, so every manager derives the same ones, also when it replays its log.
"""

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from swarmpy.features.history.plan import node_causes, records, subjects
from swarmpy.features.history.plan.actions import action_events
from swarmpy.features.history.plan.pause_events import pauses, withheld_repairs
from swarmpy.features.history.plan.route_events import path_moves, route_events
from swarmpy.features.history.plan.volume_events import volume_moves
from swarmpy.model import status_text
from swarmpy.model.ids import SHORT_ID_LENGTH
from swarmpy.model.kinds import REGISTRY
from swarmpy.model.lifecycle import TERMINAL, NodeState, TaskState
from swarmpy.model.objects import Node, Object, Release, Service, Task, UpdateStatus
from swarmpy.model.streams.records import MINUTE, Event, MemoryKill, Record
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.orchestrator import in_place
from swarmpy.plan.orchestrator.enforcer import is_evicted
from swarmpy.plan.orchestrator.failures import failure_message, is_failure, log_task, without_check_output
from swarmpy.plan.problems.nodes import outage_reason
from swarmpy.plan.releases import route_protection
from swarmpy.plan.releases.history import releases_of, specs_of
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.plan.volumes.waits import is_blocked
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import Table, changed_ids

RELEASE = "release"
BUILD = "build-failed"
UPDATE = "update"
LOOSENED = "route-loosened"
TASK = "task-failed"
UNHEALTHY = "task-unhealthy"
STRANDED = "task-not-replaced"
MEMORY = "out-of-memory"
NODE_DOWN = "node-down"
NODE_CHANGE = "node-changed"
NODE_FAULT = "node-fault"
ADDRESS = "address-moved"
FAILOVER = "failover"
LEADER = "leader"
REQUESTS = "requests-failed"

COUNTED = (TASK, MEMORY, UNHEALTHY)
WINDOW = 5 * MINUTE
"""The repeats of a `COUNTED` kind share a record for this long, so a crash loop takes little space."""
MAX_TEXT = 300
FATAL = "a task"
"""The `variant` of a MEMORY event whose OOM kill ended the task, and not only a child process."""


def between(old: ClusterState, new: ClusterState) -> list[Event]:
    """Return what has happened from one state to the next. The cost follows the number of changes.

    A Raft snapshot, which replaces every table, yields nothing: only the other managers know the right times.
    """
    if all(old.table(kind) is not new.table(kind) for kind in REGISTRY.values()):
        return []
    sources = (
        _releases,
        _builds,
        _updates,
        _loosened_routes,
        _tasks,
        _unhealthy,
        _nodes,
        _node_faults,
        _addresses,
        _stranded,
        _failovers,
        volume_moves,
        action_events,
        route_events,
        path_moves,
        pauses,
        withheld_repairs,
    )
    return [event for source in sources for event in source(old, new)]


def _changed[T: Object](old: Table[T], new: Table[T]) -> Iterator[tuple[T | None, T]]:
    for key in sorted(changed_ids(old, new)):
        if key in new:
            yield old.get(key), new[key]


def _details(*texts: str) -> tuple[str, ...]:
    return tuple(" ".join(without_check_output(text).split())[:MAX_TEXT] for text in texts if text)


def _origin(commit: str, author: str, message: str) -> str:
    words = []
    if commit:
        words.append(f"commit {commit[:7]}")
    if author:
        words.append(f"by {author}")
    return ": ".join(filter(None, (" ".join(words), message)))


def _release_text(release: Release) -> str:
    outcome = {"running": "began", "superseded": "was superseded"}.get(release.state, release.state)
    if release.restores:
        extent = " with data" if release.data else ""
        return f"release {release.number} (rollback to {release.restores}{extent}) {outcome}"
    return f"release {release.number} {outcome}"


def _releases(old: ClusterState, new: ClusterState) -> Iterator[Event]:
    for before, release in _changed(old.releases, new.releases):
        is_known = before and before.state == release.state
        if release.source != "existing" and not (is_known or release.is_standalone):
            event = of_release(new, release)
            if _is_automatic_rollback(new, release):
                event = replace(event, details=_details(f"automatic: {release.message}", release.reason))
            yield event


def _only_removes(state: ClusterState, release: Release) -> bool:
    """Return whether a release is the removal of services, as by `stack rm`, which has no outcome."""
    if release.source != "api" or not release.specs or release.state == "failed":
        return False
    return specs_of(state, release).keys().isdisjoint(release.changed)


def _is_automatic_rollback(state: ClusterState, release: Release) -> bool:
    """Return whether a release is a rollback that began at the moment when an atomic release failed.

    The author does not show that, because an automatic rollback inherits the failed release's author.
    """
    return bool(release.restores) and any(
        other.atomic and other.state == "failed" and other.ended_at == release.created_at
        for other in releases_of(state, release.stack)
    )


def of_release(state: ClusterState, release: Release) -> Event:
    """Return the event for a release in its present state."""
    message = release.message
    text = _release_text(release)
    if _only_removes(state, release):
        text = f"release {release.number} removed {', '.join(release.changed)}"
    elif not message and release.changed:
        message = f"changed {', '.join(release.changed)}"
    # A rollback's `commit` is the one that it returns to. It is not shown, because the rollback's author need
    # not have written it.
    commit = "" if release.restores else release.commit
    return Event(
        kind=RELEASE,
        subject=subjects.of_stack(release.stack),
        variant=release.id,
        at=release.created_at,
        end=max(release.created_at, release.ended_at),
        text=text,
        details=_details(_origin(commit, release.author, message), release.reason),
        failed=release.state == "failed",
        ongoing=release.state == "running" and not _only_removes(state, release),
        release=release.number,
    )


def _builds(old: ClusterState, new: ClusterState) -> Iterator[Event]:
    for before, build in _changed(old.builds, new.builds):
        if (
            build.state == "failed"
            and not (build.release or build.run)
            and not (before and before.state == "failed")
        ):
            yield Event(
                kind=BUILD,
                subject=subjects.of_stack(build.stack),
                variant=build.commit,
                at=build.created_at,
                end=max(build.created_at, build.ended_at),
                text=f"build {build.number} failed",
                details=_details(
                    _origin(build.commit, build.author, build.subject), build.reason.partition("\n")[0]
                ),
                failed=True,
            )


def _updates(old: ClusterState, new: ClusterState) -> Iterator[Event]:
    """Yield the updates of services outside stacks, which have no releases."""
    for before, service in _changed(old.services, new.services):
        update = service.update
        if subjects.of_service(service).stack or (before and before.update == update):
            continue
        earlier = before.update if before else None
        is_same = earlier and update and update.started_at == earlier.started_at
        if before and earlier and earlier.state in ("updating", "rollback_started") and not is_same:
            event = _update_event(before, earlier)
            yield replace(event, end=new.at, details=("superseded by a later change",))
        if update is not None:
            yield _update_event(service, update)


def _update_event(service: Service, update: UpdateStatus) -> Event:
    image = service.view.task_template.container.image.partition("@")[0]
    text = f"update to {image}"
    if update.state.startswith("rollback"):
        text = f"rollback to {image}"
    elif 0 < service.restart_version == service.spec_version:
        text = "restart"
    return Event(
        kind=UPDATE,
        subject=subjects.of_service(service),
        variant=str(update.started_at),
        at=update.started_at,
        end=max(update.started_at, update.completed_at or service.updated_at),
        text=text,
        details=_details(update.message),
        failed=update.state not in ("updating", "completed"),
    )


def _loosened_routes(old: ClusterState, new: ClusterState) -> Iterator[Event]:
    for before, service in _changed(old.services, new.services):
        for text in route_protection.of_service(old, before, service):
            subject = subjects.of_service(service)
            yield Event(kind=LOOSENED, subject=subject, variant=text, at=new.at, end=new.at, text=text)


def _tasks(old: ClusterState, new: ClusterState) -> Iterator[Event]:
    for before, task in _changed(old.tasks, new.tasks):
        if task.status.state not in TERMINAL or (before and before.status.state in TERMINAL):
            continue
        service = new.services.get(task.service_id)
        if service is None or not is_failure(task):
            continue
        node = new.nodes.get(task.node_id)
        at = task.state_since or task.updated_at
        event = Event(
            kind=TASK,
            subject=subjects.of_service(service),
            variant=f"{task.spec_version} {task.status.state.api_name} {task.status.exit_code}",
            at=at,
            end=at,
            text=failure_message(task).removeprefix("task: ")[:MAX_TEXT],
            failed=True,
            nodes=(node.hostname,) if node else (),
            task=log_task(task),
        )
        kill = status_text.guard_kill(task.status.err)
        if kill and node:
            text = "out of memory: the memory guard killed a task"
            event = replace(event, kind=MEMORY, variant="guard", text=text, details=_details(*kill))
        if in_place.is_set_aside(new, service, task):
            event = _with_container_set_aside(event, task.status.container_id[:SHORT_ID_LENGTH])
        yield event


def _with_container_set_aside(event: Event, container: str) -> Event:
    details = (
        "its container keeps failing, so the next task tries a new one, which stays if it does better",
        f"to fetch files from the old one: swarmpy cp {container}:PATH .",
    )
    return replace(event, variant=f"{event.variant} {container}", details=(*event.details, *details))


def _unhealthy(old: ClusterState, new: ClusterState) -> Iterator[Event]:
    """Yield the tasks that begin to fail their health check, and those that are evicted for it."""
    for task in sorted(new.unhealthy_tasks(), key=lambda task: task.id):
        before = old.tasks.get(task.id)
        service = new.services.get(task.service_id)
        if before is None or service is None:
            continue
        if is_evicted(task) and not is_evicted(before) and task.health and task.health.action:
            text = f"a task was to be replaced: {task.status.err}"
        elif task.status.unhealthy and not before.status.unhealthy:
            text = "a task began to fail its health check"
        else:
            continue
        event = Event(
            kind=UNHEALTHY,
            subject=subjects.of_service(service),
            variant=text,
            at=task.updated_at,
            end=task.updated_at,
            text=text,
        )
        yield replace(event, failed=True, nodes=(node_name(new, task.node_id),))


def _node_event(kind: str, node: Node, at: int, text: str) -> Event:
    return Event(kind=kind, subject=subjects.of_node(node), variant=text, at=at, end=at, text=text)


def _nodes(old: ClusterState, new: ClusterState) -> Iterator[Event]:
    for key in sorted(changed_ids(old.nodes, new.nodes)):
        before = old.nodes.get(key)
        node = new.nodes.get(key)
        if before is None:
            continue
        if node is None:
            yield _node_event(NODE_CHANGE, before, new.at, "node was removed")
            continue
        was_down = before.status.state is NodeState.DOWN
        is_down = node.status.state is NodeState.DOWN
        if is_down and not was_down:
            running = {
                task.service_id for task in old.tasks_on(key) if task.status.state is TaskState.RUNNING
            }
            services = tuple(subjects.of_service(one) for one in old.services if one.id in running)
            event = _node_event(NODE_DOWN, node, node.status.since, f"node went down: {outage_reason(node)}")
            yield replace(event, failed=True, services=services)
        elif was_down and not is_down:
            event = _node_event(NODE_CHANGE, node, node.status.since, "node came back")
            cause = node_causes.of_return(before, node)
            details = _details(cause, node_causes.resumed_tasks(old, new, key))
            yield replace(event, variant=f"{event.text} {cause}".strip(), details=details)
        if node.view.availability != before.view.availability:
            yield _node_event(
                NODE_CHANGE, node, node.updated_at, f"availability set to {node.view.availability}"
            )


def _node_faults(old: ClusterState, new: ClusterState) -> Iterator[Event]:
    """Yield what the nodes tell about themselves, at the time when the leader learns of it."""
    for before, node in _changed(old.nodes, new.nodes):
        if before is None:
            continue
        for kind, text in node_causes.new_faults(before, node):
            event = _node_event(NODE_FAULT, node, node.updated_at, text[:MAX_TEXT])
            yield replace(event, variant=kind, failed=True)
        if text := node_causes.new_path_fault(new, before, node):
            event = _node_event(NODE_FAULT, node, node.updated_at, text[:MAX_TEXT])
            yield replace(event, details=_details(node_causes.path_remedy(new, node)), failed=True)
        for text in node_causes.recoveries(before, node):
            yield _node_event(NODE_CHANGE, node, node.updated_at, text)


def _addresses(old: ClusterState, new: ClusterState) -> Iterator[Event]:
    """Yield the new holders of floating addresses."""
    for before, address in _changed(old.addresses, new.addresses):
        if before is None or before.floating is None or address.floating is None:
            continue
        for key in sorted(address.floating.holders - before.floating.holders):
            if node := new.nodes.get(key):
                yield _node_event(ADDRESS, node, address.updated_at, f"took over the address {address.name}")


def _is_stuck(task: Task | None) -> bool:
    """Return whether no node can take the task.

    Waiting for a busy volume or service does not count, because that wait ends by itself.
    """
    if task is None or task.status.state is not TaskState.PENDING or not task.status.err:
        return False
    return status_text.pending_reason(task.status.err) not in ("volume-busy", "service-busy")


def _stranded(old: ClusterState, new: ClusterState) -> Iterator[Event]:
    """Yield the services whose tasks on a lost node cannot be replaced on another."""
    for before, task in _changed(old.tasks, new.tasks):
        if not _is_stuck(task) or _is_stuck(before) or task.replaces not in new.tasks:
            continue
        node = new.nodes.get(new.tasks[task.replaces].node_id)
        service = new.services.get(task.service_id)
        if service is None or node is None or node.status.state is not NodeState.DOWN:
            continue
        still_runs = any(
            other.node_id != node.id and other.desired is other.status.state is TaskState.RUNNING
            for other in new.tasks_of(service.id)
        )
        reason = task.status.err
        if is_blocked(task):  # its remedy deletes data, and may be out of date when the entry is read
            reason = status_text.without_remedy(reason)
        outcome = "ran with fewer tasks" if still_runs else "stayed down"
        if new.tasks[task.replaces].is_resumable and node.liveness.host_answers:
            outcome = "was left running, unsupervised,"
        yield Event(
            kind=STRANDED,
            subject=subjects.of_service(service),
            variant=f"{node.id} {outcome}",
            at=task.updated_at,
            end=task.updated_at,
            text=f"{outcome} after {node.hostname} was lost: {reason}"[:MAX_TEXT],
            failed=True,
            nodes=(node.hostname,),
        )


def _failovers(old: ClusterState, new: ClusterState) -> Iterator[Event]:
    for before, volume in _changed(old.replicated_volumes, new.replicated_volumes):
        if before is None or not before.copies or volume.node_id in ("", before.node_id):
            continue
        record = old.volume_on(volume.name, before.node_id)
        if record is None or not before.is_active:
            continue
        source = before.copies[0].node_name
        target = volume.copies[0].node_name
        is_planned = record.hold and not before.error and is_reachable(old.nodes.get(before.node_id))
        has_failed = (before.step == "fencing" and not is_planned) or volume.forced
        verb = "failed" if has_failed else "switched"
        evidence = f": {before.error}" if before.step == "fencing" and before.error else ""
        for name in sorted({user.service for user in record.users}):
            if service := new.service_named(name):
                yield Event(
                    kind=FAILOVER,
                    subject=subjects.of_service(service),
                    variant=f"{volume.name} {source} {target}{evidence}",
                    at=volume.updated_at,
                    end=volume.updated_at,
                    text=f"volume {volume.name} {verb} over from {source} to {target}{evidence}",
                    failed=has_failed,
                    nodes=(source, target),
                )


def of_kill(state: ClusterState, node: Node, kill: MemoryKill) -> Event:
    """Return the event for a kill that a node has reported."""
    victim = "a child process" if kill.survived else FATAL
    limit = f"limit {kill.limit / 2**20:g}MiB" if kill.limit else "no limit set"
    return Event(
        kind=MEMORY,
        subject=subjects.of_service(state.services[kill.service]),
        variant=victim,
        at=kill.at,
        end=kill.at,
        text=f"out of memory ({limit}): {victim} was killed",
        failed=True,
        nodes=(node.hostname,),
        task=kill.task,
    )


def of_election(at: int, leader: Node, lost: Node | None) -> Event:
    """Return the event for a new term. `lost` is the previous leader, if it no longer answers."""
    text = "became the leader"
    if lost is not None:
        text += f", because {lost.hostname} stopped responding"
    return _node_event(LEADER, leader, at, text)


def repeated(first: Event, later: Event) -> Event:
    """Merge two occurrences of an event into one.

    The result keeps the first occurrence's cause and task, which the repeats of a crash loop would otherwise
    overwrite.
    """
    nodes = tuple(sorted({*first.nodes, *later.nodes}))
    services = tuple(dict.fromkeys(first.services + later.services))
    return replace(
        first, end=max(first.end, later.end), count=first.count + later.count, nodes=nodes, services=services
    )


def place(event: Event) -> tuple[int, str]:
    """Return the time and the key of the record that holds an event."""
    key = f"{event.kind} {event.subject.id} {event.variant}"
    if event.kind == MEMORY:  # nodes report independently, so only one node's kills arrive in order
        key += f" {event.nodes[0]}"
    if event.kind in COUNTED:
        return event.at - event.at % WINDOW, key
    return event.at, key


def to_records(events: Iterable[Event], stored: Iterable[Event]) -> list[Record]:
    """Return the records that add `events` to the `stored` ones. Adding them again changes nothing."""
    known = {place(event): event for event in stored}
    changed: dict[tuple[int, str], Event] = {}
    for event in sorted(events, key=lambda event: event.end):
        key = place(event)
        if event.kind not in COUNTED:
            changed[key] = event
        elif key not in known or event.at > known[key].end:
            earlier = changed.get(key) or known.get(key)
            changed[key] = repeated(earlier, event) if earlier else event
    return [
        Record("events", at, key, _version(event), records.pack(event))
        for (at, key), event in changed.items()
    ]


def _version(event: Event) -> int:
    if event.kind in COUNTED:
        return event.count
    return 0 if event.ongoing else event.end
