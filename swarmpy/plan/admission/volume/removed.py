"""The way back for a service that starts on an empty volume, because the one with its data was removed."""

from collections.abc import Iterator

from swarmpy.model.objects import Service
from swarmpy.model.streams.snapshots import EXCLUDED
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.releases.history import stack_of
from swarmpy.plan.volumes.mounts import task_volumes
from swarmpy.plan.volumes.saved import restore_command, short_time, volume_entries
from swarmpy.state.cluster_state import ClusterState


def removal_warnings(state: ClusterState, _old: Service | None, new: Service) -> Iterator[str]:
    """Yield a warning for each such volume. Another stack's snapshots are none of this one's concern."""
    if not new.view.task_template.container.mounts or not state.snapshots:
        return
    stack = stack_of(new)
    mounted = task_volumes(state, new_task(state.at, state, new, 1, origin="stack"), "", new)
    for name in sorted(mounted):
        if not all(copy.moved_to for copy in state.volumes_named(name)):  # no task starts on what a move left
            continue
        entries = [
            one for key, one in volume_entries(state).items() if key[0] == name and not state.volume_on(*key)
        ]
        if not entries or not all(entry.retired and entry.method != EXCLUDED for entry in entries):
            continue
        last = max(entries, key=lambda entry: entry.taken_at)
        is_foreign = stack and name.startswith(f"{stack}_") and last.stack != stack
        if last.taken_at and last.snapshot_id and not is_foreign:
            command = restore_command(state, (name, last.node_id), last.snapshot_id, overwrite=True)
            yield (
                f"volume {name} was removed, so it starts empty. To get its data of "
                f"{short_time(last.taken_at)} back: {command}"
            )
