"""The checkpoints scenario: new images migrate two volumes and fail, while leaders die and power is cut.

A volume holds its schema and its rows, as "SCHEMA,ROW,ROW". An image raises the schema to its tag when it
starts, and exits if the schema is higher already.
"""

import asyncio
import json
from collections.abc import Iterator
from functools import partial
from typing import Any

from swarmpy.features.checkpoints.plan import lifecycle
from swarmpy.features.data_rollback.plan import choice, services
from swarmpy.model.commands import StartRelease, StartSnapshot
from swarmpy.model.ids import derive_id
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Snapshot
from swarmpy.plan.orchestrator.update import PAUSED_STATES
from swarmpy.plan.volumes import checkpoints
from swarmpy.ports import ControlPlane
from swarmpy.sim.fakes.containers import Container
from swarmpy.sim.fakes.environment import SimMachine
from swarmpy.sim.faults.base import take_down
from swarmpy.sim.scenarios.leader_faults import LeaderFaultScenario, apply_spec
from swarmpy.state.cluster_state import ClusterState

SERVICE, VOLUMES = "web", ("data", "files")
GOOD, NEVER_READY, FAILS_LATER = "app", "misconfigured", "fleeting"
PHASES = ("copying", "ready", "trial", "restoring", "restoring")
"""The phases in which a fault may be injected. "restoring" is listed twice, so it is drawn more often."""


class CheckpointScenario(LeaderFaultScenario):
    """Rounds of one new image and one fault. No acknowledged row may vanish unless the operator restores."""

    NAME, ROUNDS = "checkpoints", 6

    def __init__(self, seed: int, **options: Any) -> None:
        super().__init__(seed, **options)
        self._home: SimMachine | None = None
        self._acknowledged: set[bytes] = set()
        self._sacrificed: set[bytes] = set()
        """The tags of the failed versions whose rows the operator has given up with a restore."""
        self._is_direct = False
        """Whether the client uses the task's own address, and so reaches a task that is not ready."""
        self._failure_action = self._rng.choice(("", "rollback"))
        for machine in self.sim.machines.values():
            machine.dockerd.on_start = partial(self._migrate, machine)

    def _migrate(self, machine: SimMachine, container: Container) -> None:
        self._home = machine
        content = machine.volumes.content
        versions = {content.get(name) or b"0" for name in VOLUMES}
        if len(versions) > 1:
            self.sim.report_violation("whole-version", f"{container.name} starts on a mix of two versions")
        schema, *rows = min(versions).split(b",")
        if int(schema) > _tag(container):
            container.statuses = ()
            machine.dockerd.schedule(0.01, _exit, machine, container)
            return
        content.update(dict.fromkeys(VOLUMES, b",".join([b"%d" % _tag(container), *rows])))

    def _check(self) -> None:
        if self._home is None:
            return
        content = self._home.volumes.content
        for name in VOLUMES:
            missing = self._acknowledged - set(content[name].split(b","))
            if lost := [row for row in missing if row.partition(b"/")[0] not in self._sacrificed]:
                self.sim.report_violation("no-lost-write", f"volume {name} lacks {len(lost)} rows")
        for container in self._home.dockerd.all_containers:
            task = self._state.tasks.get(container.task_id)
            is_routed = task is not None and task.status.state is TaskState.RUNNING
            if container.state == "running" and container.statuses and (is_routed or self._is_direct):
                container.connections += 1
                row = b"%d/%d" % (_tag(container), len(self._acknowledged))
                self._acknowledged.add(row)
                for name in VOLUMES:
                    content[name] += b"," + row

    async def _deploy(self, control: ControlPlane, state: ClusterState, image: str) -> None:
        mounts = [{"Type": "volume", "Source": name, "Target": f"/{name}"} for name in VOLUMES]
        spec = {
            "Name": SERVICE,
            "Labels": {ROUTES_LABEL: "shop.test,port=80,tls=off"},
            "TaskTemplate": {"ContainerSpec": {"Image": image, "Mounts": mounts}},
            "UpdateConfig": {"FailureAction": self._failure_action},
        }
        await apply_spec(control, state, SERVICE, json.dumps(spec))

    async def _restore(self, control: ControlPlane, state: ClusterState) -> None:
        service = state.services[SERVICE]
        if found := services.from_checkpoint(state, service):
            key = derive_id("restore", state.version)
            data = choice.release_data(state, key, found[0], skips_snapshot=False)
            release = services.release_for(service, key, services.update_to(state, service, found[1]), data)
            await control.submit(StartRelease(release=release))

    async def _snapshot(self, control: ControlPlane, state: ClusterState) -> None:
        await control.submit(StartSnapshot(snapshot=Snapshot(id=derive_id("snapshot", state.version))))

    def _phase(self) -> str:
        checkpoint = checkpoints.of_service(self._state, SERVICE)
        if any(release.awaits_data for release in self._state.releases):
            return "restoring"
        return checkpoint.phase if checkpoint else ""

    async def _strike_during(self, phase: str) -> None:
        deadline = self.sim.loop.now + 15
        while self.sim.loop.now < deadline:
            await asyncio.sleep(0.05)
            if self._phase() == phase:
                break
        await asyncio.sleep(self._rng.uniform(0, 0.6))
        if self._faults and self._rng.random() < 0.5:
            take_down(self._home, power=True)
            self._nemesis.injected["power-cut"] += 1
            await asyncio.sleep(self._rng.uniform(1.0, 15.0))
        else:
            await self._strike()
        self.sim.heal()

    def _serves(self) -> bool:
        service = self._state.services[SERVICE]
        is_good = checkpoints.image_of(service.spec).startswith(GOOD)
        return is_good and lifecycle.serves(self._state.at + lifecycle.LIFETIME, self._state, service)

    def _undecided(self) -> Iterator[str]:
        yield from self._missing_nodes()
        service = self._state.services[SERVICE]
        is_paused = service.update is not None and service.update.state in PAUSED_STATES
        is_busy = lifecycle.is_unsettled(service) and not is_paused
        if is_busy or self._phase() in ("copying", "ready", "restoring"):
            yield f"the checkpoint is {self._phase()}, and the update is {service.update}"

    def _unsettled(self) -> Iterator[str]:
        yield from self._undecided()
        if not self._serves():
            yield f"no good version serves, and the checkpoint is {self._phase()}"

    async def _round(self, version: int) -> None:
        """Deploy one new image, inject a fault, and check that no acknowledged row is lost.

        The first round has neither a fault nor a direct client, so the cluster must restore the data
        automatically.
        """
        is_first = version == 1
        name = NEVER_READY if is_first else self._rng.choice((GOOD, FAILS_LATER, NEVER_READY, NEVER_READY))
        self._is_direct = not is_first and self._rng.random() < 0.4
        await self._attempt(partial(self._deploy, image=f"{name}:{version}"))
        if not is_first:
            await self._strike_during(self._rng.choice(PHASES))
        await self._wait_for(self._undecided)
        if name != GOOD and not is_first and self._phase() in ("kept", "trial"):
            await self._restore_by_hand(version)
        await self._wait_for(self._unsettled)
        assert self._home is not None
        restic = self.sim.restic
        places = *self._home.volumes.content.values(), *restic.directories.values(), *restic.files.values()
        kept = {row for data in places for row in data.split(b",")}
        if lost := self._acknowledged - kept:
            self.sim.report_violation(
                "failed-data-kept", f"no volume or snapshot has the rows {sorted(lost)}"
            )

    async def _restore_by_hand(self, version: int) -> None:
        self._sacrificed.add(b"%d" % version)
        # The snapshot overwrites the checkpoint's local copy once that is stored, so the restore must read
        # from the repository.
        if version % 2:
            await self._attempt(self._snapshot)
            await asyncio.sleep(5)
        await self._attempt(self._restore)
        await self._strike_during("restoring")
        await self._wait_for(self._undecided)
        if self._phase() in ("kept", "trial"):  # the fault ended the restore before any data changed
            await self._attempt(self._restore)

    async def main(self) -> None:
        """Form the cluster, create the service and run the rounds."""
        await self._begin(partial(self._deploy, image=f"{GOOD}:0"))
        for version in range(1, self.ROUNDS + 1):
            await asyncio.sleep(6)
            await self._round(version)


def _tag(container: Container) -> int:
    return int(container.image.rpartition(":")[2])


def _exit(machine: SimMachine, container: Container) -> None:
    if container.state == "running":
        machine.dockerd.exit_container(container, 1)
