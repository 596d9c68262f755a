"""`service restore`: the release that restores one service, with all the data that it writes to."""

from swarmpy.features.data_rollback.plan import choice
from swarmpy.features.data_rollback.plan.choice import Choice
from swarmpy.features.data_rollback.plan.lookup import InDoubtError
from swarmpy.features.snapshots.plan.moments import Entries, Moment
from swarmpy.features.stacks.plan.releases import coverage, steps
from swarmpy.model.commands import UpdateService
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.objects import Checkpoint, Release, ReleaseData, Service, VolumeRestore
from swarmpy.model.snapshots import SavedVolume
from swarmpy.model.specs import compact_json, parse_spec
from swarmpy.plan.releases import history, specs
from swarmpy.plan.releases.route_protection import without_bypasses
from swarmpy.plan.settings.specs import restored
from swarmpy.plan.volumes import checkpoints
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.state.cluster_state import ClusterState


def from_checkpoint(state: ClusterState, service: Service) -> tuple[Choice, str] | None:
    """Return the data and the spec of the service's checkpoint. A checkpoint may lack some of the data.

    Raises FailedPrecondition if the checkpoint is being taken or put back, or already was.
    """
    checkpoint = checkpoints.of_service(state, service.name)
    if checkpoint is None or checkpoint.phase == "skipped":
        return None
    if not checkpoint.has_copy:
        outcome = checkpoints.describe(state, checkpoint)
        raise FailedPrecondition(f"service {service.name} has no checkpoint to return to: {outcome}")
    present = coverage.of_service(state, service)
    entries = {key: _entry(state, checkpoint, key[0]) for key in present if key[0] in checkpoint.volumes}
    if not entries or coverage.obstacle(state, present, entries.keys(), checkpoint.created_at, is_undo=True):
        return None
    older = (key for key, one in present.items() if one.since < checkpoint.created_at)
    left = {key[0]: "it is not in the checkpoint" for key in older if key not in entries}
    return Choice(choice.restores_of(state, entries), left, checkpoint.snapshot_id), checkpoint.spec


def _entry(state: ClusterState, checkpoint: Checkpoint, name: str) -> SavedVolume:
    """Return a volume's entry: the checkpoint's copy in the repository, or else its local copy."""
    local = VolumeRestore(id="", snapshot="", taken_at=checkpoint.taken_at, copy=checkpoint.number)
    source = next((one for one in checkpoint.stored if one.name == name), local)
    return SavedVolume(
        name=name,
        node_id=checkpoint.node_id,
        node_name=node_name(state, checkpoint.node_id),
        restic_id=source.snapshot,
        snapshot_id=checkpoint.snapshot_id,
        taken_at=source.taken_at,
        size=source.total,
        directory=source.directory,
        copy=source.copy,
    )


def from_snapshot(state: ClusterState, service: Service, moment: Moment) -> tuple[Choice, str]:
    """Return the service's data and spec in a snapshot of its stack. Raises ClusterError."""
    present = coverage.of_service(state, service)
    entries: Entries = {key: entry for key, entry in moment.entries.items() if key in present}
    if reason := coverage.obstacle(state, present, entries.keys(), moment.taken_at):
        raise InDoubtError(f"not all data of service {service.name} can go back: {reason}")
    earlier, release = choice.code_of(state, history.stack_of(service), moment)
    earlier, release, _ = choice.without_failures(earlier, release)
    spec = history.specs_of(earlier, release).get(service.name)
    if spec is None or not entries:
        raise InDoubtError(f"service {service.name} had no data in release {release.number}")
    return Choice(choice.restores_of(state, entries), snapshot=moment.id), specs.text_of(spec)


def update_to(state: ClusterState, service: Service, spec: str) -> UpdateService:
    """Return the update to an earlier spec, with the stack's present settings.

    If a rollback has brought the image back already, the spec stays as it is. The update is forced, because
    that image may have used up its restarts on the migrated data.
    """
    if checkpoints.image_of(service.spec) == checkpoints.image_of(spec):
        spec = service.spec
    if history.stack_of(service):
        spec = without_bypasses(state, service, restored(state, service, spec))
    raw = parse_spec(spec)
    raw["TaskTemplate"]["ForceUpdate"] = service.view.task_template.force_update + 1
    return UpdateService(
        service=service.id, version=service.version, spec=compact_json(raw), skip_canary=True
    )


def release_for(service: Service, key: str, update: UpdateService, data: ReleaseData) -> Release:
    """Return the release with the ID `key` that replaces the data, and then applies the update."""
    step = steps.StoredStep(subject=f"service {service.name}", command=update, ignores_dependencies=True)
    return Release(
        id=key,
        stack=history.history_of(service),
        source="api",
        message=f"restore of {service.name} with its data",
        steps=steps.pack([step]),
        data=data,
    )
