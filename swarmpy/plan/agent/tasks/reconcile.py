"""The node's task planner: compares assignments with observed containers and returns Engine actions.

Pure and level-triggered, so it repairs drift, adopts containers after a daemon restart, and returns nothing
once converged. The worker handles concurrency limits and retries.

    accepted -> preparing -> ready -(desired >= running)-> starting -(serves)-> running -> complete | failed
    an error before starting: rejected; desired >= shutdown: stopped, then shutdown
"""

import dataclasses
from collections.abc import Iterable, Mapping

import msgspec

from swarmpy.model import status_text
from swarmpy.model.ids import is_engine_hostname
from swarmpy.model.labels.devices import Request, request_of
from swarmpy.model.labels.lifecycle_hooks import PRE_STOP, hooks_of, pre_stop_timeout
from swarmpy.model.lifecycle import TERMINAL, UNHEALTHY, TaskState
from swarmpy.model.limits import MAX_EXPOSED_PORTS
from swarmpy.model.messages import AssignedTask
from swarmpy.model.objects import PortStatus, TaskStatus
from swarmpy.model.specs import network_view, template_view
from swarmpy.model.streams.images import image_copy_key
from swarmpy.plan.agent.network import private_networks
from swarmpy.plan.agent.network.endpoints import Connection
from swarmpy.plan.agent.tasks import (
    answers,
    definitions,
    hostnames,
    image_checks,
    image_volumes,
    in_place,
    lifecycle_hooks,
    listeners,
    migration,
    namespaces,
    readiness,
)
from swarmpy.plan.agent.tasks.container import (
    bridge_options,
    create_body,
    grace_period,
    on_private_networks,
    template_context,
)
from swarmpy.plan.agent.tasks.model import (
    Action,
    Cancel,
    Container,
    Create,
    Forget,
    LocalTask,
    Pull,
    Remove,
    Report,
    Start,
    Stop,
    StoreHostname,
    TakeOver,
    WorkerState,
)
from swarmpy.plan.agent.tasks.mounts import Mounts, build_mounts
from swarmpy.plan.devices import policy_violation

_MESSAGES = {
    TaskState.ACCEPTED: "accepted",
    TaskState.PREPARING: "preparing",
    TaskState.READY: "prepared",
    TaskState.STARTING: "starting",
    TaskState.RUNNING: "started",
    TaskState.COMPLETE: "finished",
    TaskState.SHUTDOWN: "shutdown",
}
"""Docker's status message for each state. A failure keeps the message of the last successful step."""
MAX_ERROR_LENGTH = 1000
"""Maximum characters in a task error. Engine errors can quote a whole command, and every status is stored."""
MAX_HEALTH_OUTPUT = 200
"""Maximum characters of a failed health check's output in a task error."""
MAX_REPAIRS = 3
"""The most times that a task is prepared again.

If something is still missing after that, a prune was not the cause.
"""


def adopt(assigned: AssignedTask, existing: LocalTask | None) -> LocalTask:
    """Return the local task for a new or changed assignment. States never regress, on either side."""
    if existing is None:
        message = _MESSAGES.get(assigned.state, "")
        status = TaskStatus(state=assigned.state, message=message, reuse=assigned.reuse)
        return LocalTask(assigned=assigned, status=status)
    status = existing.status
    if assigned.state > status.state:
        status = msgspec.structs.replace(status, state=assigned.state)
    if existing.assigned.desired > assigned.desired:  # a new leader may lack the old one's last update
        assigned = msgspec.structs.replace(assigned, desired=existing.assigned.desired)
    return msgspec.structs.replace(existing, assigned=assigned, status=status, unassigned=False)


def must_report_again(assigned: AssignedTask, existing: LocalTask, *, full: bool) -> bool:
    """Return whether a task is reassigned, or in a `full` assignment, by a leader that lacks its status.

    A restored leader ignores what a node says about a task until it has assigned that task again.
    """
    return (full or existing.unassigned) and existing.status.state > assigned.state


def after_error(
    local: LocalTask, action: Pull | Create | TakeOver | Start, error: str, *, missing: bool, conflict: bool
) -> LocalTask:
    """Return the task after the Engine refused `action`: failed, or set to be prepared again.

    Until a container runs, `docker system prune` can remove it and its image, networks and volumes. That is
    not the task's failure, so it is prepared again from the pull and uses no restart attempt. A container
    that conflicts with itself, because an earlier start was cut short or failed, is recreated once. So is a
    container that cannot be taken over. If a container that was taken over fails to start, it is kept and the
    task fails, since the Engine may refuse a new container for the same reason.
    """
    if isinstance(action, TakeOver):
        return msgspec.structs.replace(local, unstartable_id=action.container_id)
    if isinstance(action, Start) and action.reuse:
        return msgspec.structs.replace(local, engine_error=error)
    unstartable_id = action.container_id if isinstance(action, Start) else local.unstartable_id
    if missing and not isinstance(action, Pull) and local.repairs < MAX_REPAIRS:
        return msgspec.structs.replace(
            local, prepared=False, unstartable_id=unstartable_id, repairs=local.repairs + 1
        )
    if conflict and isinstance(action, Start) and not local.unstartable_id:
        return msgspec.structs.replace(local, unstartable_id=unstartable_id)
    return msgspec.structs.replace(local, engine_error=error)


def without_volumes(local: LocalTask, names: tuple[str, ...]) -> LocalTask:
    """Return the task after volumes that it expects were not found."""
    error = f"volume {', '.join(names)} has disappeared from this node, and the task does not start empty"
    status = msgspec.structs.replace(local.status, missing_volumes=names)
    return msgspec.structs.replace(local, status=status, engine_error=error)


def plan(now: int, node_state: WorkerState) -> tuple[Action, ...]:
    """Return the next actions, with at most one Engine action per task, or () if converged.

    `now` (ns since the epoch) timestamps statuses and ends start periods. Waits are expressed as actions.
    """
    by_task: dict[str, list[Container]] = {}
    for container in node_state.containers:
        if container.id not in node_state.settled:
            by_task.setdefault(container.task_id, []).append(container)
    actions: list[Action] = []
    blockers = definitions.blockers(node_state)
    for key in sorted(node_state.tasks.keys() - node_state.settled.values()):
        local = node_state.tasks[key]
        containers = sorted(by_task.pop(key, ()), key=_preference)
        if key in node_state.in_flight:
            actions.extend(_interrupt(local, key in node_state.interruptible))
            continue
        if containers and containers[0].id in blockers and local.status.state in TERMINAL:
            local = msgspec.structs.replace(
                local, assigned=msgspec.structs.replace(local.assigned, desired=TaskState.REMOVE)
            )
        actions.extend(_plan_task(now, node_state, local, containers[0] if containers else None))
        actions.extend(_remove_surplus(now, containers[1:], node_state))
    if node_state.complete or node_state.shutting_down:
        orphans = sorted((item for group in by_task.values() for item in group), key=lambda item: item.id)
        actions.extend(_remove_surplus(now, orphans, node_state))
    return namespaces.sharers_first(node_state, actions)


def _preference(container: Container) -> tuple[bool, str]:
    """Sort key that puts a live container first. A task has several only after manual intervention."""
    return (not container.alive, container.id)


def _remove_surplus(now: int, containers: Iterable[Container], node_state: WorkerState) -> Iterable[Action]:
    for container in containers:
        if container.id in node_state.in_flight or container.state == "removing":
            continue
        if container.alive:
            yield Stop(container.id, container.id, grace_period(container.labels))
        else:
            yield image_volumes.removal(now, None, container)


def _interrupt(local: LocalTask, interruptible: bool) -> Iterable[Action]:
    unwanted = local.unassigned or local.assigned.desired >= TaskState.SHUTDOWN
    return (Cancel(local.id),) if interruptible and unwanted else ()


def _plan_task(
    now: int, node_state: WorkerState, local: LocalTask, container: Container | None
) -> tuple[Action, ...]:
    if container is not None and container.state == "removing":
        return ()
    if container is not None and not local.unassigned:
        container = in_place.as_planned(local, container)
    if container and not container.alive and (look := image_volumes.inspection(node_state, local, container)):
        return (look,)
    if local.unassigned:
        return (_stop_or_remove(now, local, container) if container else Forget(local.id),)
    if local.status.state in TERMINAL:
        return _plan_terminal(now, local, container)
    if local.assigned.desired >= TaskState.SHUTDOWN:
        return _plan_shutdown(now, local, container)
    if namespaces.must_leave(now, node_state, local, container):
        return _plan_shutdown(now, local, container, status_text.MESSAGE_LEFT_NAMESPACES)
    if node_state.shutting_down and not (container and container.alive):
        return _plan_host_shutdown(now, local, container)
    return _plan_wanted(now, node_state, local, container)


def _plan_host_shutdown(now: int, local: LocalTask, container: Container | None) -> tuple[Action, ...]:
    """Plan a task while its host shuts down.

    Nothing is started. An exit is no failure now: what the task depends on may have been stopped before it.
    """
    if container is None or container.state == "created":
        return ()
    if container.exit_code == 0 or local.stop_reason:
        return (_report_exit(now, local, container),)
    return _plan_shutdown(now, local, container)


def _plan_wanted(
    now: int, node_state: WorkerState, local: LocalTask, container: Container | None
) -> tuple[Action, ...]:
    violation = policy_violation(_device_request(local), node_state.devices)
    if local.engine_error or (violation and (container is None or container.state == "created")):
        # Report a container that was taken over, because the next task looks for it.
        inherited = container if container and container.is_inherited else None
        return (_report_error(now, local, local.engine_error or violation, inherited),)
    if container is None:
        return _plan_missing(now, node_state, local)
    if storing := _store_hostname(local, container):
        return (storing,)
    if container.alive:
        container = image_checks.as_judged(local, container)
        if not violation and (extension := migration.extension(now, local, container)):
            return (*extension.waits, *_report_starting(now, local, container, extension.note))
        if local.status.state < TaskState.RUNNING and container.pid:  # a mere listing has no exposed ports
            violation = violation or readiness.route_error(local.assigned, container)
        return _plan_alive(now, node_state, local, container, violation)
    if container.state == "created":
        return _plan_created(now, node_state, local, container)
    if 0 < container.started_at < node_state.booted_at and not local.stop_reason:
        # The Engine reports a failure, but a reboot must not count against restart or update limits.
        message = "the container stopped because its host went down"
        return (
            Report(local.id, _next_status(now, local, TaskState.SHUTDOWN, "shutdown", container, message)),
        )
    return (_report_exit(now, local, container),)


def _store_hostname(local: LocalTask, container: Container) -> StoreHostname | None:
    """Return the action that stores a started container's hostname with its data, if that is still needed.

    The hostname overrides a stored one, because the latest data was written under it.
    """
    kept = local.assigned.kept_hostname
    if kept is None or kept.sources == local.hostname_sources or container.state == "created":
        return None
    if not is_engine_hostname(container.hostname):
        return None
    return StoreHostname(local.id, kept.sources, hostnames.record_of(local.assigned, container.hostname))


def _kept_hostname(local: LocalTask, container: Container) -> str:
    """Return the hostname to report in the task's status.

    Return "" if the spec sets the hostname, or if it is just the start of the container's ID.
    """
    if container.id.startswith(container.hostname) or not is_engine_hostname(container.hostname):
        return ""
    return "" if template_view(local.assigned.template).container.hostname else container.hostname


def _device_request(local: LocalTask) -> Request:
    """Return the devices and privileges that the task's spec requests.

    The container's labels are never read for this, because they include the labels of its image.
    """
    return request_of(template_view(local.assigned.template).container.labels)


def _stop_or_remove(now: int, local: LocalTask, container: Container) -> Action:
    if container.alive:
        return _stop(local, container)
    return image_volumes.removal(now, local, container)


def _stop(local: LocalTask, container: Container) -> Stop:
    spec = template_view(local.assigned.template).container
    timeout = pre_stop_timeout(spec.labels, spec.grace_seconds)
    return Stop(local.id, container.id, spec.grace_seconds, hooks_of(spec.labels, PRE_STOP), timeout)


def _plan_terminal(now: int, local: LocalTask, container: Container | None) -> tuple[Action, ...]:
    """Stop the container of a terminal task, which the manager may have rejected or orphaned.

    Exited containers are kept for `docker logs` until the task is removed.
    """
    if container is None:
        return ()
    if container.alive or local.assigned.desired == TaskState.REMOVE:
        return (_stop_or_remove(now, local, container),)
    return ()


def _plan_shutdown(
    now: int, local: LocalTask, container: Container | None, message: str = "shutdown"
) -> tuple[Action, ...]:
    if container is not None and container.alive:
        return (_stop(local, container),)
    if container is not None and container.state == "created":
        # The Engine may still act on an unrecorded start request from a daemon that has since died.
        if not container.is_inherited:
            return (Remove(local.id, container.id),)
        if container.maybe_starting:
            return ()
    status = _next_status(now, local, TaskState.SHUTDOWN, message, container)
    return (Report(local.id, status),)


def _next_status(
    now: int, local: LocalTask, state: TaskState, message: str, container: Container | None, err: str = ""
) -> TaskStatus:
    """Return the next status, with details from `container` or else from the previous status."""
    old = local.status
    err = _shorten(err, MAX_ERROR_LENGTH)
    if container is None:
        return msgspec.structs.replace(
            old,
            state=state,
            at=now,
            message=message,
            err=err,
            pid=0,
            ports=(),
            unhealthy=False,
            empty_volumes=(),
        )
    counted = old.listeners
    if state is TaskState.RUNNING:
        counted = listeners.to_report(local.assigned, counted, container.listeners)
    has_listened = old.has_listened or container.has_listened
    may_complete = state is TaskState.COMPLETE and local.assigned.may_complete and not has_listened
    ended = not container.alive and container.state != "created"
    unhealthy = state not in TERMINAL and container.health == "unhealthy" and local.assigned.keeps_unhealthy
    if unhealthy:  # only the first output, because every new status is a write to the Raft log
        err = old.err if old.unhealthy else _unhealthy_reason(container)
    elif old.unhealthy and state not in TERMINAL:
        err = ""
    return TaskStatus(
        state=state,
        at=now,
        message=message,
        err=err,
        container_id=container.id,
        reuse=in_place.reuse_to_report(now, local, container),
        hostname=_kept_hostname(local, container) or old.hostname,
        pid=container.pid if container.alive else 0,
        exit_code=container.exit_code if ended else 0,
        ports=_ports(container),
        has_listened=has_listened,
        is_own_exit=may_complete and container.is_own_exit,
        image_volumes=container.image_volumes if container.alive else (),
        covered_volumes=container.covered_volumes,
        refused_calls=old.refused_calls,
        reusable_volumes=image_volumes.reusable_volumes(local, container),
        empty_volumes=image_volumes.empty_paths(local, container, state),
        kept_files=local.inspected.kept_files if local.inspected else (),
        unlimited_logs=container.alive and container.unlimited_logs,
        exposed_ports=(container.exposed_ports[:MAX_EXPOSED_PORTS] or old.exposed_ports)
        if container.alive
        else (),
        answers=answers.merge(old.answers, container.answers),
        listeners=counted,
        unhealthy=unhealthy,
        image_check=image_checks.to_report(local, container),
    )


def _shorten(text: str, limit: int) -> str:
    """Shorten `text` in the middle, because a chain of errors ends with its cause."""
    if len(text) <= limit:
        return text
    head = limit // 2
    return f"{text[:head]}...{text[head + 3 - limit :]}"


def _unhealthy_reason(container: Container) -> str:
    """Return Docker's error, followed by the check's last output as one line of printable text."""
    output = " ".join("".join(char if char.isprintable() else " " for char in container.health_log).split())
    return f"{UNHEALTHY}: health check output: {_shorten(output, MAX_HEALTH_OUTPUT)}" if output else UNHEALTHY


def _ports(container: Container) -> tuple[PortStatus, ...]:
    if not container.alive:
        return ()
    return tuple(
        PortStatus(protocol, target, host) for protocol, target, host in sorted(set(container.ports))
    )


def _report_error(now: int, local: LocalTask, err: str, container: Container | None = None) -> Report:
    """Report an error as Docker does: REJECTED before STARTING, otherwise FAILED, keeping the last
    message.
    """
    state = TaskState.FAILED if local.status.state >= TaskState.STARTING else TaskState.REJECTED
    return Report(local.id, _next_status(now, local, state, local.status.message, container, err))


def finite_task_ids(tasks: Mapping[str, LocalTask]) -> frozenset[str]:
    """Return the IDs of the tasks that are not restarted after they succeed."""
    return frozenset(
        key
        for key, one in tasks.items()
        if one.assigned.job or template_view(one.assigned.template).restart_policy.condition == "on-failure"
    )


def report_lost_exit(now: int, local: LocalTask) -> Report:
    """Report a container that exited during an Engine outage, so its exit status is unknown.

    As with a reboot, this does not count against restart or update limits, unless the memory guard caused it.
    """
    if status_text.guard_kill(local.stop_reason):
        return _report_error(now, local, local.stop_reason)
    message = "the container exited while the container engine was unavailable"
    return Report(local.id, _next_status(now, local, TaskState.SHUTDOWN, message, None))


def _plan_missing(now: int, node_state: WorkerState, local: LocalTask) -> tuple[Action, ...]:
    state = local.status.state
    if state >= TaskState.STARTING and not (local.unstartable_id and state == TaskState.STARTING):
        container_ref = local.status.container_id or "of task " + local.id
        return (_report_error(now, local, f"No such container: {container_ref}"),)
    reports: list[Action] = []
    for step, message in ((TaskState.ACCEPTED, "accepted"), (TaskState.PREPARING, "preparing")):
        if state < step:
            reports.append(Report(local.id, _next_status(now, local, step, message, None)))
    if any(attachment.network_id not in node_state.networks for attachment in local.assigned.networks):
        return tuple(reports)  # wait for the network tables
    if not _has_payloads(node_state, local):
        return tuple(reports)
    try:
        mounts = _mounts(node_state, local)
        body, connections = create_body(
            local.assigned, node_state.node, node_state.cluster_id, node_state.networks
        )
    except ValueError as error:
        rejected = _next_status(now, local, TaskState.REJECTED, "preparing", None, str(error))
        return (*reports, Report(local.id, rejected))
    if offer := in_place.offer(now, node_state, local):
        return (*reports, *_plan_takeover(now, local, offer, body, connections))
    task = local.assigned
    devices = _device_request(local)
    if not local.prepared:
        key = image_copy_key(task.service_id, task.template)
        return (*reports, Pull(local.id, str(body["Image"]), task.auth, key))
    if not _has_volumes(node_state, local):  # the Engine would give the image's files to an empty directory
        return tuple(reports)
    note = definitions.wait_note(node_state, local) if local.blockers else ""
    note = note or namespaces.describe_wait(node_state, local)
    if note:
        waiting = _next_status(now, local, max(state, TaskState.PREPARING), note, None)
        return (*reports, Report(local.id, waiting)) if local.status.message != note else ()
    body = namespaces.with_owner(node_state, local, {**body, "Image": local.image or body["Image"]})
    create = Create(
        local.id,
        task.name,
        body,
        connections,
        mounts,
        devices,
        task.rotate_logs,
        task.expected_volumes,
        hostnames.lookup(task, body),
        definitions.to_check(node_state, local),
        task.scratch_folders,
    )
    return (*reports, create)


def _plan_takeover(
    now: int,
    local: LocalTask,
    offer: in_place.Offer,
    body: Mapping[str, object],
    connections: tuple[Connection, ...],
) -> tuple[Action, ...]:
    """Take the container over once the task may start. It needs no pull, so no registry either."""
    task = local.assigned
    if task.desired < TaskState.RUNNING and local.status.state < TaskState.READY:
        return (Report(local.id, _next_status(now, local, TaskState.READY, "prepared", None)),)
    if task.desired < TaskState.RUNNING or not offer.is_free:
        return ()
    lookup = hostnames.lookup(task, body)
    if lookup is not None:
        hostname = offer.container.hostname
        lookup = dataclasses.replace(lookup, default=hostnames.record_of(task, hostname))
        is_shared = any(
            one.network in offer.container.networks for one in connections if not one.engine_config
        )
        if hostname != lookup.derived and not offer.container.id.startswith(hostname) and not is_shared:
            _, connections = on_private_networks(task.id, body, connections)
    folders = task.scratch_folders
    hooks = in_place.hooks_passed(offer.owner, local)
    first = offer.container.first_task_id
    connections = tuple(
        dataclasses.replace(one, network=private_networks.of_task(one.network, first)) for one in connections
    )
    devices, bridge = _device_request(local), bridge_options(body)
    key = offer.container.id
    return (TakeOver(local.id, key, task.name, connections, lookup, folders, hooks, devices, bridge),)


def _has_payloads(node_state: WorkerState, local: LocalTask) -> bool:
    """Return whether the task's secrets and configs have arrived. They are resent after a daemon restart."""
    return all(
        file.id in node_state.payloads for file in template_view(local.assigned.template).container.files
    )


def _has_volumes(node_state: WorkerState, local: LocalTask) -> bool:
    """Return whether this node serves the task's replicated volumes.

    After a reboot, the node serves them only once it is told to again.
    """
    return node_state.served_volumes.issuperset(local.assigned.replicated_volumes)


def _mounts(node_state: WorkerState, local: LocalTask) -> Mounts | None:
    spec = template_view(local.assigned.template).container
    context = template_context(local.assigned, node_state.node)
    return build_mounts(spec, context, node_state.payloads, node_state.daemon_paths)


def _is_connected(local: LocalTask, node_state: WorkerState, container: Container) -> bool:
    names = {
        node_state.networks[network.network_id].name
        for network in local.assigned.networks
        if network.network_id in node_state.networks
    }
    names.update(network_view(network.spec).name for network in local.assigned.node_networks)
    return names <= set(map(private_networks.cluster_name, container.networks))


def _plan_created(
    now: int, node_state: WorkerState, local: LocalTask, container: Container
) -> tuple[Action, ...]:
    state = local.status.state
    if state >= TaskState.RUNNING:
        return (_report_error(now, local, f"the container {container.id} was replaced", container),)
    is_stale = container.id == local.unstartable_id or namespaces.joins_another(node_state, local, container)
    if is_stale or not _is_connected(local, node_state, container):
        return (_plan_unstartable(now, local, container, is_stale),)
    if local.assigned.desired < TaskState.RUNNING:
        ready = _next_status(now, local, TaskState.READY, "prepared", container)
        return (Report(local.id, ready),) if state < TaskState.READY else ()
    if container.maybe_starting or not (_has_payloads(node_state, local) and _has_volumes(node_state, local)):
        return ()
    if namespaces.describe_wait(node_state, local):
        return ()
    names = local.assigned.exclusive_volumes
    if names and any(_is_leaving(node_state, other, local) for other in node_state.containers):
        return ()
    try:
        mounts = _mounts(node_state, local)
    except ValueError as error:
        return (_report_error(now, local, str(error), container),)
    kept, followed = image_volumes.kept_volumes(local), image_volumes.followed_volumes(node_state, local)
    reuse = in_place.reuse_to_report(now, local, container)
    first = container.first_task_id if reuse else ""
    folders = image_volumes.kept_folders(node_state, local)
    start = Start(local.id, container.id, mounts, local.assigned.marks, kept, followed, reuse, first, folders)
    if state >= TaskState.STARTING:
        return (start,)
    return Report(local.id, _next_status(now, local, TaskState.STARTING, "starting", container)), start


def _plan_unstartable(now: int, local: LocalTask, container: Container, is_stale: bool) -> Action:
    if not container.is_inherited:
        return Remove(local.id, container.id)  # e.g. the daemon died between create and connect
    if is_stale:  # it has run, so its volumes may have data
        return image_volumes.removal(now, local, msgspec.structs.replace(container, state="exited"))
    return _report_error(now, local, container.error or "the container has lost a network", container)


def _is_leaving(node_state: WorkerState, container: Container, local: LocalTask) -> bool:
    """Return whether the container is to be stopped, and may still write to a volume that `local` guards.

    The leader does not know of all such containers: it misses those of orphaned tasks, and those created
    after the backup that it was restored from. A replica does not wait here for a known task of another
    service, because the scheduler has already decided that.
    """
    task = local.assigned
    if not any(name in container.written_volumes for name in task.exclusive_volumes):
        return False
    owner = node_state.tasks.get(container.task_id)
    if owner and not owner.unassigned:
        is_live = max(owner.assigned.desired, owner.status.state) <= TaskState.RUNNING
        if is_live or (task.slot and owner.assigned.service_name != task.service_name):
            return False
    may_start = container.maybe_starting or container.task_id in node_state.in_flight
    return container.alive or (in_place.as_planned(owner, container).state == "created" and may_start)


def _plan_alive(
    now: int, node_state: WorkerState, local: LocalTask, container: Container, violation: str
) -> tuple[Action, ...]:
    is_excused = (
        local.status.state < TaskState.RUNNING and now < container.started_at + container.health_grace
    )
    if is_excused and container.health == "unhealthy":  # a pause ends the Engine's own start period
        container = msgspec.structs.replace(container, health="starting")
    must_stop = container.health == "unhealthy" and not local.assigned.keeps_unhealthy
    reason = _unhealthy_reason(container) if must_stop else container.link_error
    reason = violation or reason
    if local.stop_reason or reason:
        return _plan_failure(now, local, container, reason)
    if inspection := image_volumes.inspection(node_state, local, container):
        return (inspection,)
    if local.status.state < TaskState.RUNNING:
        if error := lifecycle_hooks.fatal_error(local):
            return _plan_failure(now, local, container, error)
        return (*lifecycle_hooks.next_hook(local, container), *_plan_starting(now, local, container))
    reports = _report_details(now, local, container, local.status.message)
    if not reports and local.assigned.counts_listeners and local.status.listeners is None and container.pid:
        return (listeners.AwaitListeners(local.id, container.id, container.pid),)
    return reports or tuple(answers.follow_up(local.assigned, container, local.status.answers))


def _plan_failure(now: int, local: LocalTask, container: Container, reason: str) -> tuple[Action, ...]:
    """Stop a container that should run. Its exit is then reported with `reason`."""
    stop = _stop(local, container)
    if local.stop_reason:
        return (stop,)
    stopping = msgspec.structs.replace(local.status, container_id=container.id)
    if local.status.state < TaskState.STARTING:
        stopping = _next_status(now, local, TaskState.STARTING, "starting", container)
    return Report(local.id, stopping, reason), stop


def _plan_starting(now: int, local: LocalTask, container: Container) -> tuple[Action, ...]:
    """Keep the task in STARTING until it listens like its predecessor, if that is expected of it."""
    verdict = listeners.judge(local.assigned, container, container.listeners)
    if verdict.error:
        return _plan_failure(now, local, container, verdict.error)
    if verdict.is_waiting:
        return (*verdict.polls, *_report_starting(now, local, container, verdict.note))
    return (*verdict.polls, *_plan_readiness(now, local, container, verdict.note))


def _plan_readiness(now: int, local: LocalTask, container: Container, warning: str) -> tuple[Action, ...]:
    """Report the task as running once it is healthy or listens, and answers for its routes."""
    ports = readiness.check_ready(local.assigned, container)
    if isinstance(ports, readiness.AwaitPorts):
        note = readiness.describe_wait(local.assigned, container)
        return (ports, *_report_starting(now, local, container, note))
    # a paused container has no health
    checked = container.health in ("", "healthy") and container.state != "paused"
    if not (checked and container.network_ready):
        note = f"its health check fails; {status_text.START_PERIOD_ADVICE}"
        reports = _report_starting(now, local, container, note if container.health == "unhealthy" else "")
        count = container.listeners.count if container.listeners else 0
        checks = readiness.early_check(local.assigned, container, count or 0)
        return reports or _report_details(now, local, container, local.status.message) or checks
    verdict = answers.judge(local.assigned, container)
    if verdict.error:
        return _plan_failure(now, local, container, verdict.error)
    if verdict.waits:
        return (*verdict.waits, *_report_starting(now, local, container, verdict.note))
    if note := lifecycle_hooks.describe_wait(local):
        return _report_starting(now, local, container, note)
    warning = local.hook_error or ports or verdict.note or warning
    status = _next_status(now, local, TaskState.RUNNING, _noted(TaskState.RUNNING, warning), container)
    return (Report(local.id, status, warning=warning),)


def _noted(state: TaskState, note: str) -> str:
    return _MESSAGES[state] + (f": {note}" if note else "")


def _report_starting(now: int, local: LocalTask, container: Container, note: str) -> tuple[Action, ...]:
    """Report what a starting task waits for."""
    message = _noted(TaskState.STARTING, note)
    if local.status.state < TaskState.STARTING:
        return (Report(local.id, _next_status(now, local, TaskState.STARTING, message, container)),)
    is_reported = local.status.unhealthy == (container.health == "unhealthy")
    if is_reported and note == status_text.starting_note(local.status.message):
        return ()
    return _report_details(now, local, container, message)


def _report_details(now: int, local: LocalTask, container: Container, message: str) -> tuple[Action, ...]:
    """Report a change within the same state, such as a manual one or ports that were published late."""
    old = local.status
    updated = _next_status(old.at or now, local, old.state, message, container, old.err)
    return (Report(local.id, updated),) if updated != old else ()


def _report_exit(now: int, local: LocalTask, container: Container) -> Report:
    code = container.exit_code
    cause = local.stop_reason or (status_text.OUT_OF_MEMORY if container.oom_killed else container.error)
    if code == 0 and not local.stop_reason:
        return Report(local.id, _next_status(now, local, TaskState.COMPLETE, "finished", container))
    err = f"task: non-zero exit ({code})" + (f": {cause}" if cause else "")
    if code == 0:
        err = cause
    message = "started" if local.status.state >= TaskState.RUNNING else "starting"
    return Report(local.id, _next_status(now, local, TaskState.FAILED, message, container, err))
