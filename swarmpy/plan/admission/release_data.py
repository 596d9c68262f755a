"""Which releases begin with a snapshot of their stack's volumes, and which cannot do without it."""

from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass

from msgspec.structs import replace

from swarmpy.model.choices import OPTIONAL_SNAPSHOT
from swarmpy.model.commands import AnyCommand, CreateService, UpdateService
from swarmpy.model.errors import ClusterError
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.labels.snapshots import RELEASE_LABEL
from swarmpy.model.objects import Release, SnapshotScope
from swarmpy.model.specs import ServiceSpec, compact_json, parse_spec, service_view
from swarmpy.plan.admission import image_references
from swarmpy.plan.admission.service import normalise
from swarmpy.plan.lookup.choices import is_chosen
from swarmpy.plan.releases import history
from swarmpy.plan.releases.data import MAX_LEAD, is_unscheduled_job
from swarmpy.plan.volumes import uses
from swarmpy.plan.volumes.checkpoints import image_of
from swarmpy.plan.volumes.saved import Key, data_of, mounts_of, recorded_data_of
from swarmpy.state.cluster_state import ClusterState


@dataclass(frozen=True, slots=True)
class Need:
    """The snapshot before a release."""

    scope: SnapshotScope
    required: dict[Key, set[str]]
    """The volumes that must be copied or the release fails, each with the services that require its copy."""
    is_rollback: bool = False


def need(state: ClusterState, commands: Iterable[AnyCommand], *, rollback: bool = False) -> Need | None:
    """Return the snapshot that precedes the commands of one stack's next release, if any does."""
    specs = [spec for command in commands if (spec := _risky_spec(state, command))]
    if not specs:
        return None
    stack = specs[0].labels.get(NAMESPACE_LABEL, "")
    members = history.service_names(state, stack) if stack else set()
    names = members.union(spec.name for spec in specs)
    data = data_of(state, names)
    # Data without a record is optional. Otherwise it could hold up the release that repairs it.
    optional = data.keys() - recorded_data_of(state, names).keys()
    unwritten = uses.unwritten(state, mounts_of(state, names))
    optional.update(key for key in data if key[0] in unwritten)
    is_waived = rollback or is_chosen(state, OPTIONAL_SNAPSHOT, stack)
    for spec in specs:  # An import or a restore may have filled a volume that the service has not used yet.
        sources = (mount.source for mount in spec.task_template.container.mounts)
        for volume in (one for name in sources for one in state.volumes_named(name) if one.unclaimed):
            data.setdefault((volume.name, volume.node_id), set()).add(spec.name)
    required: dict[Key, set[str]] = {}
    for spec in specs:
        if is_waived or spec.labels.get(RELEASE_LABEL) == "optional":
            continue
        for key, users in data.items():
            is_at_risk = is_unscheduled_job(spec) or spec.name in writers(state, key[0], users)
            if is_at_risk and key not in optional:
                required.setdefault(key, set()).add(spec.name)
    number = history.first_number(state, stack)
    if last := history.latest(state, stack):
        number = last.number + 1
    elif members:  # a stack without history is first recorded as it is
        number += 1
    scope = SnapshotScope(reason="release", stack=stack, volumes=tuple(data), release=number if stack else 0)
    return Need(scope, required, rollback) if data else None


def within(state: ClusterState, wanted: Need, release: Release) -> Need | None:
    """Return the snapshot that is still needed when a request is a further part of `release`, or None.

    Volumes that the release's snapshots already cover, or that are newer than the release, are left out.
    """
    scope = replace(wanted.scope, release=release.number)
    covered = {
        (one.name, one.node_id)
        for run in state.snapshots
        if run.scope and (run.scope.stack, run.scope.release) == (scope.stack, scope.release)
        if run.created_at >= release.created_at - MAX_LEAD
        for one in run.volumes
        if not (one.error and (one.name, one.node_id) in wanted.required)
    }
    older = (one for one in state.volumes if one.created_at < release.created_at)
    keys = {(one.name, one.node_id) for one in older}.intersection(scope.volumes) - covered
    return (
        Need(replace(scope, volumes=tuple(sorted(keys))), wanted.required, wanted.is_rollback)
        if keys
        else None
    )


def _risky_spec(state: ClusterState, command: AnyCommand) -> ServiceSpec | None:
    """Return the command's spec if it gives a service another image, or runs a job."""
    if not isinstance(command, CreateService | UpdateService):
        return None
    keeps_run = isinstance(command, UpdateService) and command.keeps_run
    old = state.services.get(command.service) if isinstance(command, UpdateService) else None
    image = image_of(old.requested.spec) if old else ""
    with suppress(ClusterError):  # admission refuses the command
        if old and isinstance(command, UpdateService) and command.rollback:
            spec = service_view(old.requested.previous_spec or old.spec)
        else:
            raw = normalise(parse_spec(command.spec))
            image_references.pin(state, raw, image)
            spec = service_view(compact_json(raw))
        if (is_unscheduled_job(spec) and not keeps_run) or spec.task_template.container.image != image:
            return spec
    return None


def writers(state: ClusterState, source: str, users: Collection[str]) -> set[str]:
    """Return the users without those that mount the source read-only."""
    writers = set(users)
    for service in filter(None, map(state.service_named, users)):
        mounts = [one for one in service.view.task_template.container.mounts if one.source == source]
        if mounts and all(one.read_only for one in mounts):
            writers.remove(service.name)
    return writers
