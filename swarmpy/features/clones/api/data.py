"""Gets the source's data for a clone: from a new snapshot, or from the one of an earlier time."""

from collections.abc import Sequence
from dataclasses import replace

from swarmpy.api.volumes import catalog
from swarmpy.api.volumes.moves import Emit
from swarmpy.features.clones.plan.copies import Copy, has_files
from swarmpy.features.clones.plan.placement import Wanted
from swarmpy.features.disks.streams import read_usage
from swarmpy.features.snapshots.plan.moments import Moment
from swarmpy.features.snapshots.plan.owners import OTHERS_DATA, Access
from swarmpy.model.errors import FailedPrecondition, PermissionDenied
from swarmpy.model.objects import Node, SnapshotScope, User, VolumeRestore, VolumeSnapshot
from swarmpy.model.snapshots import SavedVolume, is_path
from swarmpy.model.streams import bind_sources
from swarmpy.model.streams.disks import ENGINE, DiskUsage
from swarmpy.plan.access.snapshots import HIDDEN_CAUSE
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volume_lifecycle.sources import caveat
from swarmpy.plan.volumes.saved import Key, short_time
from swarmpy.plan.volumes.shared import current_copies
from swarmpy.ports import ControlPlane
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams import kept_data
from swarmpy.streams.calls import call_node
from swarmpy.streams.fan_out import ask_each


class DataSource:
    """Serves one request. `control` must have the whole cluster state."""

    def __init__(self, control: ControlPlane, stack: str, user: User | None, emit: Emit) -> None:
        self._control = control
        self._stack = stack
        self._user = user
        self._emit = emit
        self.moment: Moment | None = None
        """The earlier time to read, if any."""
        self.notes: list[str] = []

    async def read(self, state: ClusterState, copies: Sequence[Copy], key: str) -> list[Wanted]:
        """Return a restore without a target for each copy that has data. Raises ClusterError."""
        wanted = []
        for copy in copies:
            if not is_path(copy.source):
                wanted.append(copy)
                continue
            is_empty = await self._is_empty(state, copy)
            if not copy.is_scratch:  # snapshots leave out a folder for logs
                wanted.append(replace(copy, is_scratch=is_empty))
        if self.moment is None:
            found = await self._take(state, wanted)
        else:
            found = self._earlier(state, self.moment, wanted)
        filled = {copy.name for copy, _ in found}
        self.notes += (f"volume {copy.name} gets no data" for copy in copies if copy.name not in filled)
        self.notes += filter(None, (caveat(entry) for _, entry in found))
        return [
            (
                replace(copy, space=await self._space(state, entry)),
                VolumeRestore(
                    id=key,
                    snapshot=entry.restic_id,
                    directory=entry.directory,
                    taken_at=entry.taken_at,
                    total=entry.size,
                    labels=dict(copy.labels),
                ),
            )
            for copy, entry in found
        ]

    async def _space(self, state: ClusterState, entry: SavedVolume | VolumeSnapshot) -> int:
        """Return `Copy.space`. The volume's present size says nothing about an earlier time."""
        node = state.nodes.get(entry.node_id)
        if self.moment is not None or node is None or is_path(entry.name):
            return 0
        listing = await catalog.list_nodes(self._control, [node], entry.name, sizes=True)
        return sum(one.volume.size or 0 for one in listing.copies)

    async def _is_empty(self, state: ClusterState, copy: Copy) -> bool:
        """Ask the node about a bind source. Raises FailedPrecondition if it is no folder."""
        found: dict[str, bind_sources.Source] = {}

        async def inspect(node: Node) -> str:
            request = bind_sources.Request(paths={copy.source: True})
            reply = await call_node(self._control.open_stream, node, bind_sources.INSPECT, request)
            found.update(reply.sources)
            return ""

        await ask_each((node for node in state.nodes if node.id == copy.node_id), inspect)
        return not has_files(copy, found.get(copy.source))

    async def _take(
        self, state: ClusterState, copies: Sequence[Copy]
    ) -> list[tuple[Copy, SavedVolume | VolumeSnapshot]]:
        """Take one snapshot of all the data, which has it as of one instant."""
        keys: dict[str, Key] = {}
        for copy in copies:
            records = {(one.name, one.node_id): one.users for one in current_copies(state, copy.source)}
            records |= {
                (one.path, one.node_id): one.users for one in state.bind_sources_at(copy.source) if one.users
            }
            if chosen := copy.choose(records):
                keys[copy.name] = chosen
            elif copy.node_id and not copy.is_scratch:
                keys[copy.name] = copy.source, copy.node_id
        if not keys:
            return []
        await self._emit({"message": f"Taking a snapshot of {self._stack}"})
        user_id = self._user.id if self._user else ""
        volumes = tuple(sorted(set(keys.values())))
        scope = SnapshotScope(reason="request", stack=self._stack, volumes=volumes, user_id=user_id)
        kept = await kept_data.keep(self._control, scope)
        stored = {(one.name, one.node_id): one for one in kept.volumes if one.restic_id and not one.local}
        for copy in (one for one in copies if one.name in keys and not one.is_scratch):
            if keys[copy.name] not in stored:
                error = kept.errors.get(keys[copy.name], "")
                reason = HIDDEN_CAUSE if error and self._user else error
                raise _missing(copy, reason or "snapshots leave it out: see 'swarmpy volume ls'")
        return [(copy, stored[keys[copy.name]]) for copy in copies if keys.get(copy.name) in stored]

    def _earlier(
        self, state: ClusterState, moment: Moment, copies: Sequence[Copy]
    ) -> list[tuple[Copy, SavedVolume | VolumeSnapshot]]:
        users = {key: entry.users for key, entry in moment.entries.items()}
        found: list[tuple[Copy, SavedVolume | VolumeSnapshot]] = []
        for copy in copies:
            if key := copy.choose(users):
                entry = moment.entries[key]
                if not is_path(entry.name) and not Access(state, self._user).allows_entry(entry):
                    raise PermissionDenied(f"volume {entry.name} cannot be copied. {OTHERS_DATA}")
                found.append((copy, entry))
            elif not copy.is_scratch:
                when = short_time(moment.taken_at)
                advice = moment.advice or "Choose another time"
                raise _missing(copy, f"the snapshot of {when} lacks it. {advice}")
        return found

    async def disks(self, state: ClusterState) -> dict[str, DiskUsage]:
        """Return the disk with the volumes of each node that answers, by the node's ID."""
        disks: dict[str, DiskUsage] = {}

        async def ask(node: Node) -> str:
            usage = await read_usage(self._control.open_stream, node)
            disks.update((node.id, disk) for disk in usage.disks if disk.owner == ENGINE)
            return ""

        await ask_each(filter(is_reachable, state.nodes), ask)
        return disks


def _missing(copy: Copy, reason: str) -> FailedPrecondition:
    return FailedPrecondition(
        f"{copy.source} of service {copy.user.service} cannot be copied, so nothing was changed: {reason}"
    )
