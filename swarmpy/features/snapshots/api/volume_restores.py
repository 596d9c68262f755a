"""Finds a snapshot's manifest, and follows a requested restore in the cluster state."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from swarmpy.api.volumes.moves import POLL_INTERVAL, Emit
from swarmpy.features.snapshots.plan.admission import NOT_CONFIGURED
from swarmpy.features.snapshots.port.restic import IncompleteListingError, Restic, ResticError
from swarmpy.features.snapshots.streams.repository import manifests, read_manifest, tolerant_listing
from swarmpy.model.commands import RestoreVolumes
from swarmpy.model.errors import FailedPrecondition, InvalidArgument, NotFound, error_from_name
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Repository, Volume
from swarmpy.model.snapshots import REPLACED, Manifest, ResticSnapshot, erased_ids, host_of
from swarmpy.model.specs import SECOND
from swarmpy.plan.volume_lifecycle.moves import next_tasks
from swarmpy.plan.volume_lifecycle.sources import idle_warning
from swarmpy.plan.volumes.mounts import new_volume, node_name, user_of
from swarmpy.plan.volumes.restores import restore_of
from swarmpy.plan.volumes.saved import repositories, short_time
from swarmpy.ports import ControlPlane
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.kept_data import ways_back_since
from swarmpy.streams.volume_move import wait_running


@contextmanager
def restic_errors() -> Iterator[None]:
    """Convert the block's ResticError to a ClusterError."""
    try:
        yield
    except ResticError as error:
        raise FailedPrecondition(f"cannot read the repository: {error}") from None


async def find_manifest(
    restic: Restic, repository: Repository, cluster_id: str, at: int | str | None, span: int = 1
) -> Manifest:
    """Return the latest snapshot of a cluster, or of the only one, that had ended by the time `at` (ns).
    A later one counts too if it began, read a volume or ended in the `span` seconds up to `at`, because
    commands show those times. A text is the start of a snapshot's ID, which alone finds one of replaced data.

    Raises ClusterError or ResticError.
    """
    if isinstance(at, str):
        listing = await tolerant_listing(restic, repository, "")
        named = [item for item in manifests(listing) if "".join(item.values("snapshot")).startswith(at)]
        if len(named) != 1:
            raise NotFound(f"snapshot {at} not found: see 'swarmpy snapshot ls'")
        return (await read_manifest(restic, repository, named[0].id)).without(erased_ids(listing))
    try:
        listing = await restic.snapshots(repository)
    except IncompleteListingError as error:
        return await read_manifest(restic, repository, _named_manifest(error, cluster_id, at).id)
    stored = [item for item in manifests(listing) if REPLACED not in item.tags]
    latest = {item.host.removeprefix(host_of("")): item.time for item in stored}
    clusters = ", ".join(f"{key} (latest {short_time(time)})" for key, time in latest.items())
    own = [item for item in stored if not cluster_id or item.host == host_of(cluster_id)]
    if not stored:
        raise NotFound("the repository has no snapshot of a cluster: check its location")
    if not own or (not cluster_id and len(latest) > 1):
        raise InvalidArgument(
            f"the repository has snapshots of cluster {clusters}: choose one with --cluster"
        )
    for item in reversed([one for one in own if at is None or _started_at(one) <= at]):
        manifest = await read_manifest(restic, repository, item.id)
        read_at = (one.taken_at for one in manifest.volumes if one.snapshot_id == manifest.id)
        shown = (_started_at(item), item.time, *read_at)
        if at is None or item.time <= at or any(0 <= at // SECOND - time // SECOND < span for time in shown):
            return manifest.without(erased_ids(listing))
    raise NotFound(f"no snapshot is that old: the first ended at {short_time(own[0].time)}")


def _started_at(item: ResticSnapshot) -> int:
    return min([item.time, *(int(text) * SECOND for text in item.values("started") if text.isdecimal())])


async def wait_until_stored(control: ControlPlane, key: str, emit: Emit) -> ClusterState:
    """Return the state once the snapshot whose ID begins with `key` has ended. A release prints it sooner."""

    def is_running() -> bool:
        return bool(key) and any(run.id.startswith(key) and not run.ended for run in state.snapshots)

    state = await control.read_state()
    if is_running():
        await emit({"message": f"Waiting until snapshot {key} is stored"})
    while is_running():
        state = await control.wait_changed(state.version, timeout=POLL_INTERVAL)
    return state


async def find_own_manifest(
    restic: Restic, state: ClusterState, cluster_id: str, at: int | str | None, span: int
) -> Manifest:
    """As `find_manifest`, in the repository in use and in the built-in one that it has replaced."""
    found = []
    errors: list[Exception] = []
    for repository in repositories(state):
        try:
            found.append(await find_manifest(restic, repository, cluster_id, at, span))
        except (NotFound, InvalidArgument) as error:
            errors.append(error)
        except ResticError:
            if not found:  # a newer snapshot may be in it
                raise
    if not found:
        raise errors[-1] if errors else FailedPrecondition(NOT_CONFIGURED)
    return max(found, key=lambda manifest: manifest.taken_at)


def _named_manifest(error: IncompleteListingError, cluster_id: str, at: int | None) -> ResticSnapshot:
    """Return the manifest that began at `at`. Which one is the latest is unknown, so the user must choose."""
    own = [item for item in manifests(error.readable) if not cluster_id or item.host == host_of(cluster_id)]
    own = [item for item in own if REPLACED not in item.tags]
    named = [item for item in own if at is not None and f"started={at // SECOND}" in item.tags]
    if len({item.host for item in named}) == 1:
        return named[-1]
    times = [int(text) for item in own for text in item.values("started") if text.isdecimal()]
    if not times:
        raise error
    raise FailedPrecondition(
        f"{error}. A newer snapshot may be among them. To go on with a readable one, give its exact time; "
        f"the latest is --at {short_time(times[-1] * SECOND)}"
    )


async def run_request(control: ControlPlane, commands: Sequence[RestoreVolumes], emit: Emit) -> None:
    """Submit a request's restores in turn, and return once their tasks run. One that is submitted does not
    depend on this. Raises ClusterError.
    """
    restore_id = next(iter(commands[0].restores.values())).id
    before = await control.read_state()
    expected = 0
    shown = set[tuple[str, str, int]]()
    for command in commands:
        await control.submit(command)
        state = await control.read_state()
        while pending := [item for item in state.restoring_volumes() if restore_of(item).id == restore_id]:
            for volume in pending:
                await _show(state, volume, shown, emit)
            state = await control.wait_changed(state.version, timeout=POLL_INTERVAL)  # outlasts an election
        restored = [item for item in state.volumes if item.restored_by == restore_id]
        paths = (item for item in state.bind_sources if item.restored_by == restore_id)
        restored += [new_volume(state, item.path, item.node_id) for item in paths]
        expected += len(command.restores)
        if len(restored) < expected:
            raise FailedPrecondition(f"the restore of volume {', '.join(command.restores)} was cancelled")
    names = tuple(sorted(item.name for item in restored))
    node_id = restored[0].node_id
    node = node_name(state, node_id)
    await emit({"message": f"Restored volume {', '.join(names)} on {node}"})
    for line in ways_back_since(before, state, names):
        await emit({"message": line})
    for volume in restored:
        if warning := idle_warning(state, volume):
            await emit({"warning": warning})
    if slots := _live_slots(state, names, node_id):
        await emit({"message": f"Starting the tasks on {node}"})
        if not await wait_running(control, names, node_id, slots):
            await emit({"warning": f"the tasks are not running on {node} yet: see `swarmpy explain`"})


def _live_slots(state: ClusterState, names: tuple[str, ...], node_id: str) -> int:
    """Count the volumes' users that have a task to run."""
    tasks = (*state.unassigned_tasks(), *state.tasks_on(node_id))
    live = {user_of(task) for task in tasks if task.desired <= TaskState.RUNNING and not task.job}
    return sum(user_of(task) in live for task in next_tasks(state, names, node_id))


async def _show(state: ClusterState, volume: Volume, shown: set[tuple[str, str, int]], emit: Emit) -> None:
    """Emit what is not in `shown` yet. Raises ClusterError if the restore has failed."""
    restore = restore_of(volume)
    if restore.phase == "failed":
        raise error_from_name(restore.error_code, restore.error)
    if restore.phase == "copying" and not any(key == volume.id for key, _, _ in shown):
        taken = short_time(restore.taken_at)
        node = node_name(state, restore.target)
        await emit({"message": f"Restoring volume {restore.name} as of {taken} on {node}"})
    if restore.phase == "copying" and (step := (volume.id, restore.phase, restore.copied)) not in shown:
        shown.add(step)
        if restore.copied:
            await emit({"volume": restore.name, "bytes": restore.copied, "total": restore.total or None})
