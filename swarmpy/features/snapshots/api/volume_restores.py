"""Finds a snapshot's manifest, and follows a requested restore in the cluster state."""

from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from functools import partial

from swarmpy.api.volumes.moves import POLL_INTERVAL, Emit
from swarmpy.features.snapshots.plan.admission import NOT_CONFIGURED
from swarmpy.features.snapshots.plan.choice import shown_at
from swarmpy.features.snapshots.port.restic import IncompleteListingError, Restic, ResticError
from swarmpy.features.snapshots.streams.repository import manifests, read_manifest, tolerant_listing
from swarmpy.model.commands import RestoreVolumes
from swarmpy.model.errors import FailedPrecondition, InvalidArgument, NotFound, Unavailable, error_from_name
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Repository, Volume, VolumeRestore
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
    restic: Restic,
    repository: Repository,
    cluster_id: str,
    at: int | str | None,
    span: int = 1,
    names: Collection[str] = (),
    state: ClusterState | None = None,
) -> Manifest:
    """Return the manifest of the latest snapshot that had ended by the time `at` (ns).

    The snapshot is of the cluster `cluster_id`, or of the repository's only cluster. A later snapshot also
    qualifies if it began, read a volume or ended in the `span` seconds up to `at`, because commands show
    those times. If `at` is a string, it is the start of a snapshot's ID.

    A snapshot is preferred if it has one of the volumes `names`, and listings show it with the second `at`. A
    snapshot of replaced data is found only in that way, or by its ID.

    `state` is as for `read_manifest`. Raises ClusterError or ResticError.
    """
    read = partial(read_manifest, restic, repository, state=state)
    if isinstance(at, str):
        listing = await tolerant_listing(restic, repository, "")
        named = [item for item in manifests(listing) if "".join(item.values("snapshot")).startswith(at)]
        if len(named) != 1:
            raise NotFound(f"snapshot {at} not found: see 'swarmpy snapshot ls'")
        return (await read(named[0].id)).without(erased_ids(listing))
    try:
        listing = await restic.snapshots(repository)
    except IncompleteListingError as error:
        return await read(_named_manifest(error, cluster_id, at).id)
    candidates = (one for one in manifests(listing) if one.host == host_of(cluster_id))
    if at is not None and span == 1 and (exact := shown_at(candidates, at, names)):
        return (await read(exact.id)).without(erased_ids(listing))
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
        manifest = await read(item.id)
        read_at = (one.taken_at for one in manifest.own_volumes)
        shown = (_started_at(item), item.time, *read_at)
        if at is None or item.time <= at or any(0 <= at // SECOND - time // SECOND < span for time in shown):
            return manifest.without(erased_ids(listing))
    raise NotFound(f"no snapshot is that old: the first ended at {short_time(own[0].time)}")


def _started_at(item: ResticSnapshot) -> int:
    return min([item.time, *(int(text) * SECOND for text in item.values("started") if text.isdecimal())])


async def wait_until_stored(control: ControlPlane, key: str, emit: Emit) -> ClusterState:
    """Return the state once the snapshot whose ID begins with `key` has ended.

    A release prints its snapshot's ID before the snapshot is stored, so a user can ask for it that early.
    """

    def is_running() -> bool:
        return bool(key) and any(run.id.startswith(key) and not run.ended for run in state.snapshots)

    state = await control.read_state()
    if is_running():
        await emit({"message": f"Waiting until snapshot {key} is stored"})
    while is_running():
        state = await control.wait_changed(state.version, timeout=POLL_INTERVAL)
    return state


async def find_own_manifest(
    restic: Restic,
    state: ClusterState,
    cluster_id: str,
    at: int | str | None,
    span: int,
    names: Collection[str] = (),
) -> Manifest:
    """Like `find_manifest`, but search both the current repository and the built-in one that it replaced."""
    found = []
    errors: list[Exception] = []
    for repository in repositories(state):
        try:
            found.append(await find_manifest(restic, repository, cluster_id, at, span, names, state))
        except (NotFound, InvalidArgument) as error:
            errors.append(error)
        except ResticError:
            if not found:  # the unreadable repository may have a newer snapshot
                raise
    if not found:
        raise errors[-1] if errors else FailedPrecondition(NOT_CONFIGURED)
    return max(found, key=lambda manifest: manifest.taken_at)


async def own_listings(
    restic: Restic, state: ClusterState, cluster_id: str
) -> list[tuple[Repository, list[ResticSnapshot]]]:
    """List the repositories, and skip any that fail.

    That is enough for advice, because `find_own_manifest` has already searched all of them.
    """
    found = []
    for repository in repositories(state):
        try:
            listing = await tolerant_listing(restic, repository, host_of(cluster_id))
        except ResticError:
            continue
        found.append((repository, listing))
    return found


def _named_manifest(error: IncompleteListingError, cluster_id: str, at: int | None) -> ResticSnapshot:
    """Return the readable manifest that began at `at`, from an incomplete listing.

    Such a listing does not tell which snapshot is the latest, so the user must give an exact time.
    """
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
    """Submit a request's restores one after the other, and return once their tasks run.

    A submitted restore continues even if this function is cancelled. Raises ClusterError, which says whether
    the data has changed.
    """
    follower = _Follower(control, await control.read_state(), emit)
    restored = [volume for command in commands for volume in await follower.follow(command)]
    state = follower.state
    names = tuple(sorted(item.name for item in restored))
    node_id = restored[0].node_id
    node = node_name(state, node_id)
    await emit({"message": f"Restored volume {', '.join(names)} on {node}"})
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


class _Follower:
    """Shows the progress of one request, and each volume's undo command before its data changes."""

    def __init__(self, control: ControlPlane, state: ClusterState, emit: Emit) -> None:
        self._control = control
        self._emit = emit
        self._before = state
        self.state = state
        self._copied: dict[str, int] = {}
        """The bytes that were last shown, by volume ID."""
        self._changed: set[str] = set()
        """The names of the volumes whose data was replaced, or is about to be."""
        self._restored: dict[str, Volume] = {}

    async def follow(self, command: RestoreVolumes) -> list[Volume]:
        """Submit the command, and return its volumes once they are restored. Raises ClusterError."""
        restore_id = next(iter(command.restores.values())).id
        earlier = set(self._restored)
        await self._control.submit(command)
        self.state = await self._read_state()
        while pending := await self._show(restore_id):
            for restore in (one for one in pending if one.error):
                outcome = "" if restore.written else f". {self._outcome(restore.name)}"
                raise error_from_name(restore.error_code, restore.error + outcome)
            self.state = await self._control.wait_changed(self.state.version, timeout=POLL_INTERVAL)
        restored = [volume for key, volume in self._restored.items() if key not in earlier]
        if len(restored) < len(command.restores):
            names = ", ".join(sorted(command.restores.keys() - {volume.name for volume in restored}))
            outcome = "" if self._changed.issuperset(command.restores) else f". {self._outcome(names)}"
            raise FailedPrecondition(f"the restore of volume {names} was cancelled{outcome}")
        return restored

    async def _read_state(self) -> ClusterState:
        """Read the leader's state.

        Without a leader, use this manager's own, which already has the command.
        """
        try:
            return await self._control.read_state()
        except Unavailable:
            await self._emit({"message": "Waiting for the cluster to have a leader. The restore continues."})
            return await self._control.wait_changed(self.state.version, timeout=POLL_INTERVAL)

    def _outcome(self, name: str) -> str:
        outcome = f"The data of volume {name} has not changed"
        if others := sorted(volume.name for volume in self._restored.values()):
            outcome += f", but {', '.join(others)} was restored"
        return outcome

    async def _show(self, restore_id: str) -> list[VolumeRestore]:
        """Emit what is new, and return the restores that have not succeeded yet."""
        state = self.state
        paths = (item for item in state.bind_sources if item.restored_by == restore_id)
        restored = [item for item in state.volumes if item.restored_by == restore_id]
        restored += [new_volume(state, item.path, item.node_id) for item in paths]
        self._restored |= {item.id: item for item in restored}
        pending = [item for item in state.restoring_volumes() if restore_of(item).id == restore_id]
        for volume in pending:
            await self._show_progress(volume)
        restores = list(map(restore_of, pending))
        changed = {one.name for one in restored} | {one.name for one in restores if one.written}
        for line in ways_back_since(self._before, state, changed - self._changed):
            await self._emit({"message": line})
        self._changed |= changed
        return restores

    async def _show_progress(self, volume: Volume) -> None:
        restore = restore_of(volume)
        if restore.phase != "copying" or self._copied.get(volume.id) == restore.copied:
            return
        if volume.id not in self._copied:
            taken = short_time(restore.taken_at)
            node = node_name(self.state, restore.target)
            await self._emit({"message": f"Restoring volume {restore.name} as of {taken} on {node}"})
        self._copied[volume.id] = restore.copied
        if restore.copied:
            await self._emit(
                {"volume": restore.name, "bytes": restore.copied, "total": restore.total or None}
            )
