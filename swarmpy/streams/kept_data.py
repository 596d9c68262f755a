"""Has the leader take a snapshot before a release or a command changes data, and waits for it.

Each `control` argument must show the whole cluster state, not one user's view. See docs/design/snapshots.md.
"""

import asyncio
from collections.abc import Container, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Literal, Protocol

from msgspec.structs import replace

from swarmpy.model.choices import OPTIONAL_SNAPSHOT
from swarmpy.model.commands import AnyCommand, Result, StartSnapshot
from swarmpy.model.errors import ClusterError, FailedPrecondition
from swarmpy.model.ids import derive_id
from swarmpy.model.labels.snapshots import RELEASE_LABEL
from swarmpy.model.objects import BindSource, Node, Snapshot, SnapshotScope, Volume, VolumeSnapshot
from swarmpy.model.snapshots import is_path
from swarmpy.model.storage import bound_path
from swarmpy.model.streams import snapshots as ss
from swarmpy.plan.levels import gate_is_open, require_gate
from swarmpy.plan.releases import history, local_copies
from swarmpy.plan.volumes import copies, saved
from swarmpy.plan.volumes.mounts import record_of
from swarmpy.plan.volumes.saved import Key
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import OpenStream, call_node, open_call
from swarmpy.streams.fan_out import ask_each
from swarmpy.streams.volume_copy import find_volumes

if TYPE_CHECKING:
    from swarmpy.plan.admission.release_data import Need

RELEASE_WAIT = 60.0
"""Seconds that a release waits for its snapshot at most."""


class Control(Protocol):
    """The part of `ControlPlane` that reads and changes the cluster state."""

    async def read_state(self) -> ClusterState:
        """Return the current state."""

    async def submit(self, command: AnyCommand) -> Result:
        """Commit a command."""

    async def wait_changed(self, since: int, *, timeout: float) -> ClusterState:
        """Return the state once its version exceeds `since`, or after `timeout` seconds."""


@dataclass(slots=True)
class Kept:
    """The outcome of a snapshot.

    If snapshots are off, it is empty, except that `keep_held` reports the local copies that it has made.
    """

    notes: list[str] = field(default_factory=list)
    """A line for each volume in the snapshot, with the command that brings the volume's data back."""
    errors: dict[Key, str] = field(default_factory=dict)
    """The volumes that the snapshot should have but lacks, each with the reason."""
    warnings: list[str] = field(default_factory=list)
    """A line for each volume with an error, and for each that was left out."""
    volumes: list[VolumeSnapshot] = field(default_factory=list)
    """The volumes that the snapshot has."""
    unread: set[Key] = field(default_factory=set)
    """The volumes that are left out of all snapshots."""
    id: str = ""


def _takes_snapshots(state: ClusterState) -> bool:
    return state.cluster is not None and state.cluster.snapshots is not None


async def keep(
    control: Control,
    scope: SnapshotScope,
    timeout: float | None = None,
    required: Iterable[Key] = (),
    skipped: Iterable[VolumeSnapshot] = (),
) -> Kept:
    """Take a snapshot, and wait for it for at most `timeout` seconds.

    For a snapshot before a release, this returns as soon as the local copies exist, before they are stored.
    The release fails without a copy of the `required` volumes. The `skipped` volumes are not tried, and keep
    the errors that they have.
    """
    state = await control.read_state()
    key = derive_id("snapshot", state.version, *scope.tags, *(node_id for _, node_id in scope.volumes))
    run = Snapshot(
        id=key, scope=scope, requested_at=state.at, required=tuple(sorted(required)), volumes=tuple(skipped)
    )
    warnings: tuple[str, ...] = ()
    try:
        async with asyncio.timeout(timeout):
            result = await control.submit(StartSnapshot(snapshot=run))
            warnings = result.warnings
            if not result.id:
                return Kept(warnings=list(warnings))
            state = await control.read_state()
            while key in state.snapshots and not ((run := state.snapshots[key]).ended or run.copied_at):
                state = await control.wait_changed(state.version, timeout=RELEASE_WAIT)
        errors = saved.failures(run)
    except (ClusterError, TimeoutError) as error:
        errors = dict.fromkeys(run.keys, str(error) or f"it was not copied within {timeout:g}s")
    lines = [saved.without_snapshot(state, one, error) for one, error in errors.items()]
    volumes = [one for one in run.volumes if one.taken_at and not one.error]
    notes = way_back(state, key, ((one.name, one.node_id) for one in volumes))
    unread = {(one.name, one.node_id) for one in run.volumes if one.left_out}
    return Kept(notes, errors, [*warnings, *lines], volumes, unread, key)


async def keep_held(control: Control, open_stream: OpenStream, scope: SnapshotScope) -> Kept:
    """Save the data of held volumes that is about to be replaced. Raises ClusterError.

    The data goes into a snapshot. If snapshots are turned off, the volumes' nodes keep local copies instead.
    """
    state = await control.read_state()
    if _takes_snapshots(state):
        return await keep(control, scope)
    keys = await keep_on_nodes(state, open_stream, scope.volumes, state.at, "snapshots are off")
    if not keys:
        return Kept()
    key = derive_id("replaced", state.version, *keys[0])
    run = Snapshot(id=key, scope=replace(scope, volumes=tuple(keys)), copy=state.at)
    await control.submit(StartSnapshot(snapshot=run))
    volumes = [VolumeSnapshot(name=name, node_id=node_id, local=True) for name, node_id in keys]
    return Kept(way_back(state, key, keys), volumes=volumes, id=key)


async def keep_volumes(
    control: Control,
    open_stream: OpenStream,
    node: Node,
    names: tuple[str, ...],
    reason: Literal["replaced", "removed"],
) -> Kept:
    """Take a snapshot of those of the node's volumes that have data. Raises ClusterError."""
    if not _takes_snapshots(await control.read_state()):
        return Kept()
    keys = await with_data(open_stream, node, names, reason)
    return await keep(control, SnapshotScope(reason=reason, volumes=keys)) if keys else Kept()


async def with_data(
    open_stream: OpenStream, node: Node, names: tuple[str, ...], reason: Literal["replaced", "removed"]
) -> tuple[Key, ...]:
    """Return those of the node's volumes whose data is about to be lost. Raises ClusterError."""
    volumes = tuple(name for name in names if not is_path(name))
    found = await find_volumes(open_stream, node, survey=volumes) if volumes else []
    filled = [one.name for one in found if one.on_disk and not one.empty]
    if reason == "replaced":  # the removal of a bound volume leaves its folder
        filled += (one.name for one in found if bound_path(one.options))
    return tuple((name, node.id) for name in names if is_path(name) or name in filled)


async def keep_on_nodes(
    state: ClusterState, open_stream: OpenStream, keys: Sequence[Key], number: int, cause: str
) -> list[Key]:
    """Have the nodes make local copies of the held volumes in `keys`, and return those that were copied.

    `cause` says why the data cannot be stored in a repository, for the error message. Before the holds end,
    the caller must record a snapshot with the copies' `number`. Raises FailedPrecondition.
    """
    copied: list[Key] = []
    try:
        require_gate(state, "copies of replaced data")
        for node in state.nodes:
            if names := tuple(name for name, node_id in keys if node_id == node.id):
                params = ss.KeepParams(volumes=names, number=number)
                reply = await call_node(open_stream, node, ss.KEEP, params)
                copied += ((name, node.id) for name in reply.end)
    except ClusterError as error:
        advice = "Use --no-snapshot to replace that data for good"
        raise FailedPrecondition(f"{cause}; {error.message}. {advice}") from None
    return sorted(copied)


async def before_release(control: Control, need: Need) -> Kept:
    """Take the snapshot that precedes a release, and wait until the release may begin.

    Raises FailedPrecondition if the release must not begin, because a volume that it requires was not copied.
    """
    state = await control.read_state()
    if not _takes_snapshots(state):
        return Kept()
    # A rollback skips the volumes whose last snapshot failed, so that it does not wait for a copy that may
    # fail.
    entries = saved.volume_entries(state) if need.is_rollback else {}
    failing = [entry for key, entry in entries.items() if entry.error and key in need.scope.volumes]
    kept = await keep(control, need.scope, RELEASE_WAIT, need.required, failing)
    state = await control.read_state()
    # A volume that no longer exists has no data to lose.
    lacking = {key for key, error in kept.errors.items() if error != saved.MISSING}
    failed = sorted(lacking & need.required.keys() - kept.unread - local_copies.after_failures(state))
    if failed:
        service = min(need.required[failed[0]])
        cure = f"add the label {RELEASE_LABEL}=optional to service {service}"
        if need.scope.stack and gate_is_open(state):
            cure = f"run '{OPTIONAL_SNAPSHOT.command(need.scope.stack)}'"
        raise FailedPrecondition(
            f"{saved.without_snapshot(state, failed[0], kept.errors[failed[0]])}. The release has not begun, "
            f"because it could not be undone. To go on without a snapshot, {cure}"
        )
    direct = [one.name for one in kept.volumes if one.method == ss.DIRECT]
    kept.warnings += (
        f"the snapshot of {name} can be restored only with room for a second copy" for name in direct
    )
    return kept


def way_back(state: ClusterState, snapshot_id: str, keys: Iterable[Key]) -> list[str]:
    """Return a line for each volume, with the command that restores the volume from the snapshot."""
    commands = (saved.restore_command(state, key, snapshot_id, overwrite=True) for key in keys)
    return [f"To get the earlier data back: {command}" for command in commands]


def ways_back_since(
    before: ClusterState, state: ClusterState, names: Container[str], *, overwrite: bool = False
) -> Iterator[str]:
    """Yield notes on how to get back the data of the volumes in `names` that was replaced between two states.

    For replaced data, the note has the command that restores it (see `way_back`). For a replaced old copy,
    the note says where that copy can be read. With `overwrite`, only a copy that was on record as old counts
    as one, because other data of that name may be unrelated.

    Each volume's last snapshot is used. If the operation began again under a new leader, only that snapshot
    has every write.
    """
    latest: dict[Key, str] = {}
    for run in saved.history(state, scoped=True):
        if run.is_of_replaced_data and (run.restic_id or run.local_keys) and run.id not in before.snapshots:
            latest |= {key: run.id for key in run.keys if key[0] in names}
    for key, snapshot_id in latest.items():
        record = record_of(before, *key)
        others: list[Volume | BindSource] = [*before.volumes_named(key[0]), *before.bind_sources_at(key[0])]
        is_old = not (record and record.users) and any(one.users for one in others)
        if is_old and (not overwrite or copies.is_replaceable(before, *key)):
            yield copies.stored_note(state, key, snapshot_id)
        else:
            yield from way_back(state, snapshot_id, [key])
    for name, volume in copies.renamed(state):
        if name in names and volume.id not in before.volumes:
            yield copies.renamed_note(name, volume.node_name, volume.name)


async def copy_ahead(open_stream: OpenStream, state: ClusterState, stack: str) -> None:
    """Update the local copies of a stack's volumes, without freezing its tasks.

    The snapshot before the stack's next release then has less to copy.
    """
    entries = saved.volume_entries(state)
    keys = list(saved.data_of(state, history.service_names(state, stack)))
    if (takeover := state.takeovers.get(stack)) is not None and takeover.precedes_release:
        keys += ((name, takeover.node_id) for name in takeover.data)
    known = map(entries.get, keys)
    wanted = [one for one in known if one and one.taken_at and not one.error and saved.is_copied(one)]

    async def copy(node: Node) -> str:
        names = tuple(one.name for one in wanted if one.node_id == node.id)
        params = ss.SaveParams(
            host="",
            snapshot_id="",
            node_name="",
            volumes=names,
            changing=names,
            freeze_timeout=1,
            command_timeout=0,
            holds=local_copies.on_node(state, node.id),
        )
        async with open_call(open_stream, node, ss.SAVE, params) as stream:
            # The stream is closed when the node reports `ready`, which is before it freezes any task.
            while "progress" in await stream.recv():
                pass
        return ""

    if _takes_snapshots(state):
        await ask_each((node for node in state.nodes if any(one.node_id == node.id for one in wanted)), copy)
