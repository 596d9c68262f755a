"""Carries out the phases of each take-over. Each can be repeated, so a new leader begins the current one."""

import asyncio
import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Literal

from msgspec.structs import replace

from swarmpy.features.snapshots.leader.restore_source import staged
from swarmpy.features.snapshots.port.restic import Restic
from swarmpy.features.stacks.plan.releases import steps
from swarmpy.features.takeover.plan import phases
from swarmpy.features.takeover.streams import inspect, removed, saved_data
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.commands import AdvanceTakeover, CreateService
from swarmpy.model.errors import ClusterError, FailedPrecondition, Unavailable
from swarmpy.model.objects import Node, SnapshotScope, Takeover, TakeoverChore
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.images import PREPARE, PrepareParams
from swarmpy.model.streams.takeovers import STEP, Action, Step
from swarmpy.model.streams.volumes import ImportParams
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volume_lifecycle.sources import restore_from
from swarmpy.plan.volumes import saved
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams import kept_data
from swarmpy.streams.calls import open_call
from swarmpy.streams.keep_alive import next_message
from swarmpy.streams.replacement import Part, Replacement
from swarmpy.streams.task_group import TaskGroup
from swarmpy.streams.volume_lease import Lease

logger = logging.getLogger(__name__)

FIRST_RETRY, MAX_RETRY = 0.25, 30.0
QUIET_TIME = 5.0
"""Seconds for which a phase may fail without a report, as while a node removes the stack's networks."""
NODE_TIMEOUT = 60.0
"""Seconds after which a take-over that has stopped nothing gives up on a node that does not answer."""
REPORT_TIMEOUT = 30.0
"""Seconds for the node to report that the old containers have stopped."""


def _concerns(old: ClusterState, new: ClusterState) -> bool:
    if old.takeovers is not new.takeovers:
        return True
    pairs = ((old.releases, new.releases), (old.networks, new.networks), (old.services, new.services))
    awaits_compose = old.nodes is not new.nodes and any(one.phase == "removed" for one in new.takeovers)
    return awaits_compose or (bool(new.takeovers.rows) and any(one is not other for one, other in pairs))


async def drive(leader: LeaderContext, restic: Restic) -> None:
    """Run a job for each phase that is due, until cancelled."""
    jobs: dict[tuple[str, str, int, str, bool], asyncio.Task[None]] = {}
    with leader.watch(_concerns) as watch:
        async with TaskGroup() as group:
            while True:
                state, now = watch.read(), leader.now()
                wanted: dict[tuple[str, str, int, str, bool], _Phase] = {}
                for one in state.takeovers:
                    chore = phases.chore(now, state, one)
                    if chore or phases.is_due(state, one):
                        work = one.id, one.phase, one.since, chore or "", phases.is_cancelled(state, one)
                        wanted[work] = _Phase(leader, restic, one, chore)
                for key in sorted(jobs.keys() - wanted.keys()):
                    jobs.pop(key).cancel()
                for key in sorted(wanted.keys() - jobs.keys()):
                    jobs[key] = group.create_task(wanted[key].run())
                ends = (one.since + phases.LIFETIME for one in state.takeovers if one.has_ended)
                await watch.wait(min(((end - now) / SECOND for end in ends if end > now), default=None))


class _Phase:
    """One phase of a take-over, which is tried until it has ended."""

    def __init__(
        self, leader: LeaderContext, restic: Restic, takeover: Takeover, chore: TakeoverChore | None
    ) -> None:
        self._leader = leader
        self._restic = restic
        self._takeover = takeover
        self._done = AdvanceTakeover(
            stack=takeover.id, release_id=takeover.release_id, phase=takeover.phase, chore=chore
        )

    async def run(self) -> None:
        waited, delay = 0.0, FIRST_RETRY
        while True:
            try:
                await self._leader.submit(await self._attempt())
                return
            except ClusterError as error:
                await self._report(error, waited)
            await asyncio.sleep(delay)
            waited += delay
            delay = min(2 * delay, MAX_RETRY) if waited >= QUIET_TIME else delay

    async def _report(self, error: ClusterError, waited: float) -> None:
        """Give up if the release has not begun, unless the node may answer again."""
        takeover = self._takeover
        may_pass = isinstance(error, Unavailable) and (takeover.phase != "preparing" or waited < NODE_TIMEOUT)
        gives_up = takeover.precedes_release and not may_pass
        if takeover.has_ended or not (gives_up or waited >= QUIET_TIME):
            return
        logger.warning("take-over held up: stack=%r phase=%s error=%r", takeover.id, takeover.phase, error)
        with suppress(ClusterError):
            await self._leader.submit(replace(self._done, error=error.message, gives_up=gives_up))

    async def _attempt(self) -> AdvanceTakeover:
        takeover, state = self._takeover, self._leader.state
        if takeover.node_id not in state.nodes:
            return replace(self._done, error="its node was removed", gives_up=True)
        if phases.is_cancelled(state, takeover):
            return self._done
        if self._done.chore and takeover.phase != "returned":
            await self._step(self._done.chore)
        match takeover.phase:
            case "preparing":
                await self._prepare()
            case "stopping":
                await self._step("stop")
            case "saving":
                return await self._save()
            case "trial" if phases.has_failed(state, takeover):
                found = await inspect(self._leader.open_stream, self._node(), takeover.id)
                return replace(self._done, down=tuple(one.service for one in removed(takeover, found)))
            case "returning":
                await self._await_tasks()
                if takeover.restores_data:
                    await _Return(self._leader, self._done).restore(self._restic, self._node())
            case "restarting":
                await self._step("start")
                return replace(self._done, down=await self._not_running())
        return self._done

    async def _await_tasks(self) -> None:
        """Wait until the stack's tasks have stopped. Raises Unavailable while one's node is down."""

        def lost(state: ClusterState) -> list[str]:
            nodes = {task.node_id for task in phases.stopping_tasks(state, self._takeover)}
            return sorted(node_name(state, key) for key in nodes if not is_reachable(state.nodes.get(key)))

        await self._leader.wait_until(
            lambda state: lost(state) or not any(phases.stopping_tasks(state, self._takeover))
        )
        if names := lost(self._leader.state):
            raise Unavailable(f"node {names[0]} is down, and the stack's task there may still write")

    async def _not_running(self) -> tuple[str, ...]:
        """Return the project's services that ran before the take-over, and have no running container."""
        await asyncio.sleep(phases.SETTLE_TIME / SECOND)
        found = await inspect(self._leader.open_stream, self._node(), self._takeover.id)
        steady = (one for one in found.project.containers if not found.details[one.id].is_restarting)
        before = {one.service for one in self._takeover.project.containers if one.is_running}
        return tuple(sorted(before - {one.service for one in steady if one.is_running}))

    def _node(self) -> Node:
        node = self._leader.state.nodes.get(self._takeover.node_id)
        if node is None or not is_reachable(node):
            raise Unavailable(f"node {node_name(self._leader.state, self._takeover.node_id)} is down")
        return node

    async def _step(self, action: Action) -> None:
        takeover = self._takeover
        folders = {one.name: one.folder for one in takeover.volumes if one.folder}
        step = Step(action=action, release_id=takeover.release_id, project=takeover.project, folders=folders)
        async with open_call(self._leader.open_stream, self._node(), STEP, step) as stream:
            while not await next_message(stream):
                pass

    async def _prepare(self) -> None:
        """Do all that takes long while the project serves. A first snapshot proves that one can be taken."""
        await self._pull()
        await self._step("bind")
        await self._snapshot("request")
        await kept_data.copy_ahead(self._leader.open_stream, self._leader.state, self._takeover.id)

    async def _pull(self) -> None:
        release = self._leader.state.releases.get(self._takeover.release_id)
        commands = (step.command for step in steps.decode(release.steps if release else b""))
        logins = {one.id: one.auth for one in commands if isinstance(one, CreateService)}
        for image, service_id in self._takeover.images.items():
            params = PrepareParams(image=image, auth=logins.get(service_id, ""))
            async with open_call(self._leader.open_stream, self._node(), PREPARE, params) as stream:
                while not await next_message(stream):
                    pass

    async def _snapshot(self, reason: Literal["request", "release"]) -> kept_data.Kept:
        """Raise FailedPrecondition if it lacks data that snapshots are meant to have."""
        takeover, state = self._takeover, self._leader.state
        release = state.releases.get(takeover.release_id)
        if not takeover.data or release is None or state.cluster is None or state.cluster.snapshots is None:
            return kept_data.Kept()
        keys = tuple((name, self._node().id) for name in takeover.data)
        scope = SnapshotScope(reason=reason, stack=takeover.id, volumes=keys)
        if reason == "release":
            kept = await kept_data.keep(
                self._leader, replace(scope, release=release.number), kept_data.RELEASE_WAIT, keys
            )
        else:
            kept = await kept_data.keep(self._leader, scope)
        for key in sorted(kept.errors.keys() - kept.unread):
            self._node()
            raise FailedPrecondition(saved.without_snapshot(state, key, kept.errors[key]))
        return kept

    async def _save(self) -> AdvanceTakeover:
        """Take the snapshot, and wait for the node's report: admission refuses a second writer."""
        kept = await self._snapshot("release")
        name = self._takeover.project.name

        def has_stopped(state: ClusterState) -> bool:
            node = state.nodes.get(self._takeover.node_id)
            return node is None or all(one.project != name for one in node.description.foreign_writers)

        try:
            async with asyncio.timeout(REPORT_TIMEOUT):
                await self._leader.wait_until(has_stopped)
        except TimeoutError:
            self._node()
            raise FailedPrecondition("something has started the project's containers again") from None
        lacks = tuple(sorted(set(self._takeover.data) - {one.name for one in kept.volumes}))
        return replace(self._done, snapshot=kept.id if kept.volumes else "", lacks=lacks)


class _Return(Replacement):
    """Gives the project the data that it stopped with, after storing what the stack has made of it."""

    def __init__(self, leader: LeaderContext, done: AdvanceTakeover) -> None:
        keeps = not leader.state.takeovers[done.stack].replaced
        super().__init__(leader, leader.open_stream, done.release_id, "a take-over's return", keeps=keeps)
        self._leader = leader
        self._done = done

    async def restore(self, restic: Restic, node: Node) -> None:
        """Make one attempt. Raises ClusterError."""
        takeover = self._leader.state.takeovers[self._done.stack]
        key = takeover.snapshot
        await self._leader.wait_until(lambda state: key not in state.snapshots or state.snapshots[key].ended)
        parts = []
        for entry in await saved_data(restic, self._leader.state, takeover):
            restore = restore_from(entry, takeover.release_id)
            target = ImportParams(name=entry.name, overwrite=True, labels=entry.labels, size=entry.size)
            parts.append(Part(entry.name, node, staged(self._leader, restic, node, restore, target)))
        await self.replace(parts)

    async def _keep(self, parts: Sequence[Part], _leases: Mapping[str, Lease]) -> None:
        scope = SnapshotScope(
            reason="replaced", stack=self._done.stack, volumes=tuple(one.key for one in parts)
        )
        kept = await kept_data.keep(self._leader, scope)
        stored = {one.name for one in kept.volumes}
        for part in (one for one in parts if one.name not in stored):
            reason = kept.errors.get(part.key, "snapshots are off, or leave it out")
            raise FailedPrecondition(saved.without_snapshot(self._leader.state, part.key, reason))
        await self._leader.submit(replace(self._done, snapshot=kept.id))
