"""Checks that the built-in snapshots survive the loss of any one machine.

No such loss may take both a volume and its snapshot, or all copies of the manifests. The check reads the
files on the machines' disks, and not the cluster's records of them.
"""

from collections import defaultdict
from collections.abc import Iterator

from swarmpy.features.snapshots.plan.placement import holders_of
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volumes.saved import last_good, latest_stored, volume_entries
from swarmpy.sim.checkers.base import Checker, CheckFailure, Transition
from swarmpy.sim.fakes.environment import SimMachine, Simulation
from swarmpy.state.cluster_state import ClusterState


class SnapshotChecker(Checker):
    """Watches the newest manifest, and the last snapshot of each volume in use."""

    def __init__(self, sim: Simulation) -> None:
        self._sim = sim
        self._seen_on = defaultdict[str, set[str]](set)
        """By restic ID, the names of the machines that have had the file."""

    def _needed(self, state: ClusterState) -> Iterator[tuple[str, str, str]]:
        """Yield (directory, restic ID, node ID) for each snapshot that must survive.

        These are the newest manifest, with the node ID "", and the last good snapshot of each volume in use,
        with its volume's node.
        """
        if (last := latest_stored(state)) is None or last.restic_id not in self._sim.restic.on_nodes:
            return
        yield "", last.restic_id, ""
        entries = volume_entries(state)
        for volume in state.volumes:
            if volume.users and (entry := last_good(state, entries, volume)):
                yield entry.directory, entry.restic_id, volume.node_id

    def _files(self) -> list[tuple[SimMachine, set[str]]]:
        return [(one, one.snapshot_files.names()) for one in self._sim.machines.values()]

    def _destroyed_on(self, key: str) -> set[str]:
        return {one.name for one in self._sim.machines.values() if key in one.snapshot_files.destroyed}

    def check_transition(self, transition: Transition) -> Iterator[CheckFailure]:
        """Check each state."""
        return self.check_state(transition.new)

    def check_state(self, state: ClusterState) -> Iterator[CheckFailure]:
        """Check that each needed snapshot stays on two machines, unless a fault destroys a copy.

        This must hold even when the snapshot's volume moves to another node.
        """
        files = self._files()
        for directory, key, _ in self._needed(state):
            present = {machine.name for machine, names in files if key in names}
            is_short = len(present | self._destroyed_on(key)) < len(holders_of(state, directory))
            if key not in self._seen_on and is_short and not self._is_superseded(key):
                yield "snapshot-on-holders", f"a holder of /{directory} lacks {key[:8]}"
            self._seen_on[key] |= present
            erased = self._seen_on[key] - present - self._destroyed_on(key)
            if erased and len(present | self._destroyed_on(key)) < 2 and not self._is_superseded(key):
                yield "snapshot-kept-twice", f"{key[:8]} of /{directory} was erased from {sorted(erased)}"

    def _is_superseded(self, key: str) -> bool:
        """Return whether a later snapshot of the same kind was stored, perhaps from another node.

        The cluster state may not know of it: the leader may have died before recording it, or the state may
        come from a backup.
        """
        stored = self._sim.restic.on_nodes
        later = list(stored.values())[list(stored).index(key) + 1 :]
        kind = stored[key].tags[1], stored[key].values("volume")
        return any((one.tags[1], one.values("volume")) == kind for one in later)

    def check_converged(self, state: ClusterState, _exempt: frozenset[str]) -> Iterator[CheckFailure]:
        """Check that the cluster has replaced the copies of snapshots that faults destroyed."""
        up = {node.id for node in state.nodes if is_reachable(node)}
        files = self._files()
        for directory, key, home in self._needed(state):
            daemons = (machine.program_state.get("node") for machine, names in files if key in names)
            holders = {daemon.view().node_id for daemon in daemons if daemon} & up
            if len(up) > 1 and holders and len(holders | {home} - {""}) < 2 and not self._is_superseded(key):
                yield "snapshot-survives-a-loss", f"one machine's loss would take {key[:8]} of /{directory}"
