"""`/swarmpy/v1/nodes/{id}/restore`: restores everything that was on a lost node."""

from collections.abc import Sequence

from msgspec.structs import replace

from swarmpy.api import render
from swarmpy.api.volumes.moves import Emit
from swarmpy.features.snapshots.api.moments import Finder
from swarmpy.features.snapshots.api.volume_restores import run_request
from swarmpy.features.snapshots.plan import lost_node, moments
from swarmpy.features.snapshots.plan.owners import Access
from swarmpy.model.commands import RestoreVolumes
from swarmpy.model.errors import ClusterError, FailedPrecondition
from swarmpy.model.ids import derive_id
from swarmpy.plan.volume_lifecycle import sources
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.plan.volumes.restores import restore_of
from swarmpy.ports import ControlPlane
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.task_group import TaskGroup


class NodeRestore:
    """Serves one request. The failure of one unit does not stop the others, and is raised by `check`."""

    def __init__(self, state: ClusterState, access: Access, finder: Finder, emit: Emit) -> None:
        self._state = state
        """With the restores that are planned so far."""
        self._access = access
        self._finder = finder
        self._emit = emit
        self._planned: list[tuple[str, RestoreVolumes]] = []
        self._failures: list[str] = []

    async def plan(self, node: str, target: str, seed: str) -> list[str]:
        """Emit each unit's plan, and return the names of the volumes. Raises ClusterError."""
        units = lost_node.units(self._state, self._access, node)
        await self._finder.latest()
        for unit in units:
            try:
                await self._plan(unit, target, derive_id(seed, unit.name))
            except ClusterError as error:
                self._failures.append(f"{unit.name}: {error.message}")
        return [name for _, command in self._planned for name in command.restores]

    async def _plan(self, unit: lost_node.Unit, target: str, seed: str) -> None:
        state, latest = self._state, await self._finder.latest()
        newest = lost_node.entries_of(state, self._access, unit, latest)
        earlier = lost_node.entries_of(state, self._access, unit, await self._finder.earlier(newest))
        entries = moments.together(newest, earlier)
        manifest = replace(latest, volumes=tuple(entries.values()))
        commands, self._state = lost_node.commands(state, self._access, unit, manifest, seed, target)
        self._planned += [(unit.name, command) for command in commands]
        if missing := [one.name for one in unit.volumes if (one.name, one.node_id) not in entries]:
            self._failures.append(
                f"{unit.name}: the snapshot has no volume {', '.join(missing)}: choose another in 'swarmpy "
                "snapshot ls', or see 'swarmpy status' for what else is left"
            )
        notes = [*moments.notes(entries, newest), *filter(None, map(sources.caveat, entries.values()))]
        if commands:
            await self._emit({"plan": {"name": unit.name, "volumes": self._render(entries), "notes": notes}})

    def _render(self, entries: moments.Entries) -> Sequence[render.Json]:
        targets = {(one.name, one.node_id): restore_of(one).target for one in self._state.restoring_volumes()}
        return [
            {
                "name": entry.name,
                "snapshot": entry.part.snapshot_id,
                "taken_at": render.timestamp(entry.taken_at),
                "size": entry.size,
                "to": node_name(self._state, targets[key]),
            }
            for key, entry in sorted(entries.items())
        ]

    async def run(self, control: ControlPlane) -> None:
        """Submit all restores at once, so that they outlast the request, and wait until their tasks run."""

        async def follow(unit: str, command: RestoreVolumes) -> None:
            try:
                await run_request(control, [command], self._emit)
            except ClusterError as error:
                self._failures.append(f"{unit}: {error.message}")

        async with TaskGroup() as tasks:
            for unit, command in self._planned:
                tasks.create_task(follow(unit, command))

    async def check(self) -> None:
        """Emit the failures, and raise ClusterError if there are any."""
        for failure in self._failures:
            await self._emit({"warning": failure})
        if self._failures:
            raise FailedPrecondition("not all of the node's data can be restored, for the reasons above")
