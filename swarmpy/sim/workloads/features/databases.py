"""A database with default settings that is updated, moved and stored in snapshots."""

import asyncio
import json
from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.features.snapshots.streams.repository import manifests
from swarmpy.model import commands as c
from swarmpy.model import decoding
from swarmpy.model.objects import Node, Repository, Snapshot, SnapshotSettings
from swarmpy.model.snapshots import Manifest
from swarmpy.ports import ControlPlane
from swarmpy.sim.checkers.base import CheckFailure, Transition
from swarmpy.sim.checkers.volumes import VolumeChecker
from swarmpy.sim.fakes.containers import Container
from swarmpy.sim.fakes.environment import SimMachine
from swarmpy.sim.fakes.snapshots.restic import frozen_containers
from swarmpy.sim.workloads.databases import Operation
from swarmpy.sim.workloads.features.base import Feature
from swarmpy.sim.workloads.operator import Operator
from swarmpy.state.cluster_state import ClusterState

SERVICE, VOLUME = "db", "data"
WRITE_INTERVAL = 0.25
SNAPSHOT_TIMEOUT = 30.0
"""Virtual seconds within which a healthy cluster must take a snapshot."""


def _homes(state: ClusterState) -> list[Node | None]:
    """Return the nodes that have the current data. None stands for one that was removed."""
    return [state.nodes.get(item.node_id) for item in state.volumes if not item.moved_to]


class Databases(Feature):
    """`VolumeChecker` guards the rows. A snapshot has those that were acknowledged before its request."""

    def __init__(self, operator: Operator) -> None:
        super().__init__(operator)
        self._volumes = VolumeChecker(self.sim)
        self._version = 0
        self._configures = self.rng.random() < 1 / 3
        """Whether a repository takes the place of the built-in one."""
        self._requests: dict[str, tuple[bytes, set[str]]] = {}
        """By snapshot ID, the rows that it must have, unless one of the nodes is removed meanwhile."""

    def start(self) -> None:
        """Have the database write a row, now and periodically."""
        self._volumes.write_rows(self.cluster.latest_state())
        self.sim.net.schedule(WRITE_INTERVAL, self.start)

    def on_container_start(self, machine: SimMachine, container: Container) -> None:
        """See `VolumeChecker.on_container_start`."""
        self._volumes.on_container_start(machine, container)

    def operations(self, state: ClusterState) -> list[Operation]:
        """See `Feature.operations`."""
        if SERVICE not in state.services:
            return [self._deploy_database]
        return [self._deploy_database, self._move_volume, self._take_snapshot, self._take_snapshot]

    async def _deploy_database(self, control: ControlPlane, state: ClusterState) -> None:
        self._version += 1
        container = {"Image": f"db:{self._version}", "Mounts": [{"Source": VOLUME, "Target": "/data"}]}
        template = {"ContainerSpec": container, "RestartPolicy": {"Delay": 10**8}}
        spec = json.dumps({"Name": SERVICE, "TaskTemplate": template, "UpdateConfig": {"Monitor": 10**8}})
        if (service := state.services.get(SERVICE)) is None:
            await control.submit(c.CreateService(id=SERVICE, spec=spec))
        else:
            await control.submit(c.UpdateService(service=SERVICE, version=service.version, spec=spec))

    async def _move_volume(self, control: ControlPlane, state: ClusterState) -> None:
        for volume in [item for item in state.volumes if item.users and not item.moved_to][:1]:
            target = self.rng.choice(list(state.nodes)).id
            await control.submit(
                c.MoveVolume(id=self.new_id(), name=VOLUME, node_id=volume.node_id, target=target)
            )

    async def _take_snapshot(self, control: ControlPlane, state: ClusterState) -> None:
        settings = state.cluster.snapshots if state.cluster else None
        if self._configures and (settings is None or settings.repository.is_built_in):
            repository = Repository(location="/backups", password="secret")  # noqa: S106  simulated
            settings = SnapshotSettings(repository=repository, keep={"last": 1})
            await control.submit(c.ConfigureSnapshots(settings=settings))
        elif settings is not None and settings.keep != {"last": 1}:
            await control.submit(c.ConfigureSnapshots(settings=replace(settings, keep={"last": 1})))
        snapshot = Snapshot(id=self.new_id(), requested_at=state.at)
        rows = self._volumes.acknowledged.get(VOLUME, b"") if all(_homes(state)) else b""
        self._requests[snapshot.id] = rows, set(state.nodes.rows)
        await control.submit(c.StartSnapshot(snapshot=snapshot))

    def blocked_services(self, state: ClusterState) -> Iterator[str]:
        """Yield the database's service if it is expected to wait.

        A database waits for a paused node. It follows one that joins again only if it has data.
        """
        for node in _homes(state):
            is_blocked = node.view.availability == "pause" if node else not self._volumes.acknowledged
            if is_blocked:
                yield SERVICE

    def check_transition(self, transition: Transition) -> Iterator[CheckFailure]:
        """Check the content of each snapshot that has just become complete."""
        for run in transition.new.snapshots:
            before = transition.old.snapshots.get(run.id)
            if run.state != "complete" or (before is not None and before.ended):
                continue
            files, (rows, nodes) = self.sim.restic.files, self._requests.get(run.id, (b"", set()))
            manifest = decoding.from_json(files[run.restic_id], Manifest)
            copies = [files[item.restic_id] for item in manifest.volumes if item.snapshot_id == run.id]
            if (
                rows
                and nodes <= transition.new.nodes.rows.keys()
                and not any(copy.startswith(rows) for copy in copies)
            ):
                sizes = [len(copy) for copy in copies]
                yield "snapshot-is-current", f"snapshot {run.id} has {sizes} of the {len(rows)} earlier rows"

    def check_converged(self, state: ClusterState, exempt: frozenset[str]) -> Iterator[CheckFailure]:
        """Check that all moves and snapshots have ended, and that retention has kept what it must."""
        for volume in state.volumes:
            if volume.move is not None and volume.move.phase != "failed":
                yield "move-ends", f"the move of volume {volume.name} is still {volume.move.phase}"
        for run in state.snapshots:
            if not run.ended or run.retention == "pending":
                yield "snapshot-ends", f"snapshot {run.id} is still {run.state}"
        for machine in self.sim.machines.values():
            if frozen_containers(machine.program_state):
                yield "freeze-ends", f"a container on {machine.name} is still frozen"
        restic = self.sim.restic
        for item in manifests(restic.stored.values()):
            parts = decoding.from_json(restic.files[item.id], Manifest).restic_ids
            if not restic.stored.keys() >= set(parts):
                yield "snapshot-is-whole", f"a part of the snapshot {item.id[:8]} was removed"

    async def finish(self) -> None:
        """Check that a snapshot completes now."""
        known = set(self._requests)
        deadline = self.sim.loop.now + SNAPSHOT_TIMEOUT
        await self.attempt(self._take_snapshot)
        while True:
            await asyncio.sleep(0.2)
            runs = [run for run in self.cluster.latest_state().snapshots if run.id not in known]
            if any(run.state == "complete" for run in runs):
                return
            if self.sim.loop.now > deadline:
                outcomes = [(run.state, run.errors) for run in runs]
                self.sim.report_violation("snapshot-completes", f"the snapshot after recovery: {outcomes}")
