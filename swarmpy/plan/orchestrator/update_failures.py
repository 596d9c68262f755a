"""Failure actions for updates and rollbacks: pause, continue or roll back, following Swarm's rules.

Unlike in Swarm, a service that has a route or is behind one rolls back by default, unless the new image may
have migrated its data. `downgrade_note` has the rule that holds for every kind of rollback.
"""

from collections.abc import Collection

from msgspec.structs import replace

from swarmpy.model import databases
from swarmpy.model.errors import ClusterError, FailedPrecondition
from swarmpy.model.images import canonical_name, repository_of
from swarmpy.model.kinds import REGISTRY, template_references
from swarmpy.model.labels import BUILT_LABEL, NAMESPACE_LABEL, dependencies
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Checkpoint, Release, Service, Task, UpdateStatus
from swarmpy.model.specs import Mount, UpdateConfig, service_view
from swarmpy.model.status_text import MESSAGE_MAY_HAVE_MIGRATED, MESSAGE_ROLLED_BACK
from swarmpy.model.storage import noun_of
from swarmpy.plan.allocator import ports
from swarmpy.plan.lookup.autoscale_policy import adopt_spec
from swarmpy.plan.lookup.namespaces import bypassed_owner
from swarmpy.plan.lookup.needs import affects_routes, routed_in_front
from swarmpy.plan.orchestrator import completion
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.orchestrator.update_index import UpdateIndex
from swarmpy.plan.types import EMPTY_PLAN, Plan
from swarmpy.plan.volumes import checkpoints, data
from swarmpy.plan.volumes.affinity import exclusive_volumes, has_one_replica
from swarmpy.plan.volumes.saved import repositories, return_command
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.plan.settings import specs as settings

UPDATING, ROLLBACK_STARTED = "updating", "rollback_started"
PAUSED, ROLLBACK_PAUSED = "paused", "rollback_paused"


def is_updating(service: Service) -> bool:
    """Return whether an update or rollback is in progress."""
    return service.update is not None and service.update.state in (UPDATING, ROLLBACK_STARTED)


def failure_action(state: ClusterState, service: Service) -> str:
    """Return the effective failure action of the service's updates. The spec alone does not tell."""
    has_route_default = not service.view.sets_failure_action and affects_routes(state, service)
    if has_route_default and not completion.rollback_repeats_work(state, service):
        return "rollback"
    return service.view.update.failure_action


def returns_with_checkpoint(service: Service) -> bool:
    """Return whether a failed update is rolled back only together with a restore of its checkpoint."""
    return checkpoints.is_changing_major_version(service) and not service.view.sets_failure_action


def apply_failure_action(
    now: int, state: ClusterState, service: Service, config: UpdateConfig, index: UpdateIndex
) -> Plan:
    """Pause or roll back the update if its failure ratio exceeds the limit in `config`. After a rollback, the
    next plan reconciles the tasks with the restored spec.

    A slot has failed if its first task in this update exited by itself within the monitor period. Later
    failures are not attributed to the update.
    """
    status = service.update
    if status is None:
        return EMPTY_PLAN
    # An update resumed after a pause starts over, so earlier failures do not count.
    failed = sorted(
        item.id
        for item in index.failed.values()
        if item.ran_for < config.monitor and item.created_at >= status.started_at
    )
    if not failed or len(failed) / index.count_affected() <= config.max_failure_ratio:
        return EMPTY_PLAN
    return fail_update(now, state, service, f"due to failure or early termination of task {failed[0]}")


def fail_update(
    now: int, state: ClusterState, service: Service, reason: str, *, restored: bool = False
) -> Plan:
    """Apply the failure action to an update or rollback in progress. `reason` follows "update paused".

    If a checkpoint may undo what the new image wrote, the action waits for that, and is then applied again.
    `restored` says that the data is back.
    """
    status = service.update
    if status is None or not is_updating(service):
        return EMPTY_PLAN
    config = service.view.rollback if status.state == ROLLBACK_STARTED else service.view.update
    if config.failure_action == "continue":
        return EMPTY_PLAN
    checkpoint = checkpoints.awaiting_repair(state, service)
    advice = ""
    if checkpoint is not None:
        advice = f"; if the data was migrated, {checkpoints.restore_advice(state, checkpoint)}"
    if status.state == ROLLBACK_STARTED:
        return _pause(service, status, ROLLBACK_PAUSED, f"rollback paused {reason}{advice}")
    if not restored and (note := downgrade_note(state, service, service.previous_spec)):
        return _pause(service, status, PAUSED, f"update paused {reason}; {note}{data_advice(state, service)}")
    is_undoable = checkpoint is not None and _may_be_undone(checkpoint, service)
    returns_with_data = (restored or is_undoable) and returns_with_checkpoint(service)
    if failure_action(state, service) != "rollback" and not returns_with_data:
        return _pause(service, status, PAUSED, f"update paused {reason}{advice}")
    if checkpoint is not None and is_undoable:
        failed = replace(checkpoint, failure=reason, failed_version=service.spec_version)
        return Plan((Put(failed, f"update failed {reason}"),))
    if restored:
        reason += "; its data was put back too"
    elif not service.view.sets_failure_action and (source := _migrated_mount(state, service)):
        if not _stack_rolls_back(state, service):
            reason += f"; {migration_note(source, rollback_command(state, service))}"
            advice = data_advice(state, service)
        return _pause(service, status, PAUSED, f"update paused {reason}{advice}")
    try:
        rolled_back = _roll_back(now, state, service, f"{MESSAGE_ROLLED_BACK} {reason}{advice}")
    except ClusterError as error:
        return _pause(service, status, PAUSED, f"update paused {reason}; it cannot be rolled back: {error}")
    return Plan((Put(rolled_back, f"{MESSAGE_ROLLED_BACK} {reason}"),), now)


def _may_be_undone(checkpoint: Checkpoint, service: Service) -> bool:
    """Return whether the checkpoint may be restored automatically.

    That requires that no access to the new version is known, and that a rollback leads to the checkpoint's
    image.
    """
    is_unexposed = checkpoint.phase == "trial" and not checkpoint.reason
    return is_unexposed and checkpoints.image_of(service.previous_spec) == checkpoint.image


def downgrade_note(state: ClusterState, service: Service, spec: str, returned: Collection[str] = ()) -> str:
    """Say why no rollback may give the service the earlier `spec`, or return "".

    A rollback never starts a known database's older major version on data that a newer version has run on,
    unless the data is restored too: from a checkpoint, or as one of the volumes and folders `returned`. A
    user who knows better can name the image in an update.
    """
    image = checkpoints.image_of(spec)
    change = _upgrade(image, service.view.task_template.container.image)
    if change is None or service.view.is_job or checkpoints.returns_data(state, service, image):
        return ""
    tasks = sorted(state.tasks_of(service.id), key=lambda task: task.created_at)
    last = {task.slot_key: task.view.container.image for task in tasks if _may_have_run(service, task)}
    if last and not any(_upgrade(image, ran) for ran in last.values()):
        return ""
    at_risk = _data_sources(state, service) & _data_sources(state, replace(service, spec=spec))
    if not (source := min(at_risk.difference(returned), default="")):
        return ""
    command = f"swarmpy service update --image {image} {service.name}"
    return migration_note(f"{noun_of(source)} {source} to {change.product} {change.new}", command)


def _upgrade(old: str, new: str) -> databases.MajorChange | None:
    change = databases.major_change(canonical_name(old), canonical_name(new))
    return change if change and change.is_upgrade else None


def _data_sources(state: ClusterState, service: Service) -> set[str]:
    task = new_task(state.at, state, service, 1, origin="volume")
    return {one.source for one in data.classify(state, task, service) if one.holds_data and one.source}


def data_advice(state: ClusterState, service: Service) -> str:
    """Return a clause with the command that undoes the service's last update with its data, or ""."""
    if checkpoint := checkpoints.awaiting_repair(state, service):
        return f"; otherwise {checkpoints.restore_advice(state, checkpoint)}"
    return return_advice(state, service)


def rollback_command(state: ClusterState, service: Service) -> str:
    """Return the command that undoes the service's last update.

    If a later release has not changed the service, `stack rollback` would undo only that release, so the
    command is `service rollback`.
    """
    stack = service.view.labels.get(NAMESPACE_LABEL)
    latest = _latest_release(state, service)
    if stack and (latest is None or service.name in latest.changed):
        return f"swarmpy stack rollback {stack}"
    return f"swarmpy service rollback {service.name}"


def return_advice(state: ClusterState, service: Service) -> str:
    """Return a clause with the command that undoes the service's failed release with its data, or "".

    There is no such command if an earlier release failed too, because the snapshot may contain its damage.
    """
    latest = _latest_release(state, service)
    if latest is None or latest.data or service.name not in latest.changed or not repositories(state):
        return ""
    if latest.lacks_data or not latest.snapshot or _follows_failure(state, latest):
        return ""
    command = return_command(latest.stack, latest.snapshot)
    return f"; otherwise run '{command}' to return to the code and data from before release {latest.number}"


def _follows_failure(state: ClusterState, release: Release) -> bool:
    """Return whether an earlier release has failed, with no good new code or return to a snapshot since.

    A rollback of code repairs no data, and neither does a change of settings, which has no snapshot.
    """
    releases = state.indexes["release", "stack"][release.stack].values()
    for one in sorted(releases, key=lambda one: -one.number):
        if one.number >= release.number:
            continue
        if one.has_replaced_data:
            return False
        if one.state == "failed":
            return True
        if one.state == "succeeded" and one.source != "rollback" and one.snapshot != "":
            return False
    return False


def migration_note(source: str, command: str) -> str:
    """Say why an update of the writer of `source` is not rolled back, and that `command` does it."""
    advice = f"if the previous version can still read that data, run '{command}'"
    return f"{MESSAGE_MAY_HAVE_MIGRATED} {source}: {advice}"


def foreign_data(state: ClusterState, service: Service) -> str:
    """Describe a volume or bind mount that only this service writes to, or return "".

    A job, or a service whose image its stack builds, has none. A known database's mount counts even if
    another service, such as its backup, could write there.
    """
    if BUILT_LABEL in service.view.labels or service.view.is_job:
        return ""
    shared = frozenset[str]() if _is_database(service) else _shared_sources(state, service)
    for task in state.tasks_of(service.id):
        if own := _own_mount(state, task, shared):
            return own
    mounts = service.view.private_mounts(shared)
    return _describe_mount(mounts[0]) if mounts else ""


def _own_mount(state: ClusterState, task: Task, shared: frozenset[str]) -> str:
    """Describe a volume that only the task and its successors write to, or return ""."""
    own = (item for item in data.classify(state, task) if item.is_local_volume and item.is_only_writer)
    names = {item.source for item in own} - shared
    return f"volume {min(names)}" if names else ""


def _is_database(service: Service) -> bool:
    return bool(databases.of_image(repository_of(service.view.task_template.container.image)))


def _shared_sources(state: ClusterState, service: Service) -> frozenset[str]:
    """Return the service's shared volumes, and the mounts that a routed service in front writes to as well.

    If the stack builds the service's image, a mount counts even if the routed service only reads it, as with
    static files and uploads.
    """
    if service.view.routes or _is_database(service):
        return service.jointly_written
    is_built = BUILT_LABEL in service.view.labels
    return service.jointly_written.union(
        mount.source
        for routed in routed_in_front(state, service)
        for mount in routed.view.task_template.container.mounts
        if is_built or not mount.read_only
    )


def _describe_mount(mount: Mount) -> str:
    return mount.source if mount.type == "bind" else f"volume {mount.source}"


def _stack_rolls_back(state: ClusterState, service: Service) -> bool:
    """Return whether the stack's latest release is a rollback, or is atomic and so about to start one."""
    if (latest := _latest_release(state, service)) is None:
        return False
    return bool(latest.restores) or (latest.atomic and latest.state == "running")


def _latest_release(state: ClusterState, service: Service) -> Release | None:
    releases = state.indexes["release", "stack"].get(service.view.labels.get(NAMESPACE_LABEL, ""), {})
    return max(releases.values(), key=lambda release: release.number, default=None)


def _migrated_mount(state: ClusterState, service: Service) -> str:
    """Return a volume or bind mount on which a new image has run as the only writer, or ""."""
    container = service.view.task_template.container
    before = service_view(service.previous_spec or "{}").task_template.container
    if not service.previous_spec or container.image == before.image:
        return ""
    shared = _shared_sources(state, service)
    for task in _tasks_since_previous(state, service):
        if task.view.container.image == before.image or not _may_have_run(service, task):
            continue
        if names := exclusive_volumes(state, service, task) - shared:
            return f"volume {min(names)}"
        # Also check the spec: an upgraded cluster's affinity protects no volume, and no affinity protects a
        # bind mount.
        if service.view.may_write_alone(shared) and has_one_replica(service):
            return _describe_mount(service.view.private_mounts(shared)[0])
        if not service.view.routes:
            return foreign_data(state, service)
    return ""


def _tasks_since_previous(state: ClusterState, service: Service) -> list[Task]:
    """Return the tasks of the current version, and of failed ones that a rollback would skip."""
    tasks = list(state.tasks_of(service.id))
    previous = service.previous_spec_version
    since = max((task.created_at for task in tasks if task.spec_version == previous), default=0)
    return [
        task
        for task in tasks
        if task.spec_version == service.spec_version
        or (task.spec_version > previous and task.created_at > since and not task.is_canary)
    ]


def _may_have_run(service: Service, task: Task) -> bool:
    """Return whether the task may have run its program.

    Any task of an earlier version counts, because those that it restarted may have been reaped.
    """
    reached = task.status.state
    has_started = reached >= TaskState.STARTING or task.spec_version != service.spec_version
    return has_started and reached is not TaskState.REJECTED and not task.only_pulls


def _pause(service: Service, status: UpdateStatus, state: str, message: str) -> Plan:
    paused = replace(service, update=replace(status, state=state, message=message))
    return Plan((Put(paused, message),))


def _roll_back(now: int, state: ClusterState, service: Service, message: str) -> Service:
    """Return the service with its previous spec restored and cleared, so that two failing specs cannot
    alternate indefinitely. Raises ClusterError if that spec needs something that is no longer available.
    """
    if service.restart_version == service.spec_version != 0:
        raise FailedPrecondition("it is a restart, which changed no setting")
    if not service.previous_spec:
        raise FailedPrecondition("there is no previous spec")
    spec = service_view(service.previous_spec)
    if owner := bypassed_owner(service.view.task_template, spec.task_template):
        raise FailedPrecondition(f"the previous version would send past {owner}")
    for name, key in template_references(spec.task_template):
        item = state.object(name, key)
        if item is None or REGISTRY[name].removed(item):
            raise FailedPrecondition(f"its {name} {key} was removed")
    restored = replace(
        service,
        spec=settings.restored(state, service, service.previous_spec, after_failure=True),
        spec_version=service.previous_spec_version,
        auth=service.previous_auth,
        previous_spec="",
        previous_spec_version=0,
        previous_auth="",
        ports=ports.resolve(state, service.id, spec.ports, service.ports),
        update=UpdateStatus(state=ROLLBACK_STARTED, started_at=now, message=message),
    )
    return note_rollback(now, state, adopt_spec(restored, service.view.replicas))


def note_rollback(now: int, state: ClusterState, service: Service) -> Service:
    """Record the time of a rollback if held services wait for this service, because the version that they
    await is gone.
    """
    name = service.name.lower()
    awaited = any(
        name in dependencies.from_labels(one.requested.view.labels) for one in state.held_services()
    )
    return replace(service, rolled_back_at=now) if awaited else service
