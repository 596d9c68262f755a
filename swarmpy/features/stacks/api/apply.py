"""Has the steps of a stack's plan applied: by the leader as a release, or else one by one."""

import asyncio
import dataclasses
from itertools import groupby

from msgspec.structs import replace

from swarmpy.api.context import ApiContext
from swarmpy.api.resources.networks import submit_network
from swarmpy.features.stacks.plan.deploy import StackError, Step
from swarmpy.features.stacks.plan.releases import steps as stored
from swarmpy.features.stacks.plan.releases.execution import check_idle
from swarmpy.features.stacks.streams import create_directory, with_route_check, with_snapshot
from swarmpy.model.commands import AnyCommand, CreateNetwork, ReviseFile, StartRelease, UpdateService
from swarmpy.model.errors import ClusterError, FailedPrecondition, InvalidArgument, OutOfSequence, Unavailable
from swarmpy.model.lifecycle import holds_resources
from swarmpy.model.objects import Release
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.state.cluster_state import ClusterState

BATCH_SIZE = 32
MAX_UPDATE_ATTEMPTS = 5
"""Attempts to update a service whose version keeps changing, as it does during a rollout."""
STOP_MARGIN = 60.0
"""Seconds that a removed service's tasks may take to stop, beyond their grace period."""
MAX_MESSAGE_LENGTH = 1000


async def apply_as_release(
    context: ApiContext,
    planned_on: ClusterState,
    release: Release,
    steps: list[Step],
    applied: list[Step],
    follows: int | None = None,
) -> int | None:
    """Hand the steps to the leader, wait until it has applied them, and return the release's number.

    Directories, secrets and configs come first. They change nothing that the stack runs, and can be larger
    than a Raft log entry. If the other steps are too large for one entry as well, they are applied one by
    one. The notes on the release's snapshot are added to `steps`. Raises StackError.
    """
    first = [step for step in steps if _is_preparation(step)]
    rest = [step for step in steps if step.command is not None and not _is_preparation(step)]
    encoded = stored.encode(stored.from_plan(rest))
    try:
        # Otherwise the steps would miss what the running release changed after they were planned.
        check_idle(planned_on, release.stack)
        if len(encoded) > stored.MAX_BYTES and release.takeover:
            raise InvalidArgument("it is too large for a release, which a take-over needs: split it")
        if len(encoded) > stored.MAX_BYTES and release.atomic:
            raise InvalidArgument("it is too large for a release: split it, or deploy without --atomic")
        if len(encoded) > stored.MAX_BYTES and release.settings and release.settings.routes:
            raise InvalidArgument("it is too large for a release, which its routes' settings need: split it")
        control = context.unfiltered_control()
        is_rollback = release.source == "rollback"
        steps[:] = await with_snapshot(control, planned_on, steps, rollback=is_rollback)
        if len(encoded) > stored.MAX_BYTES:
            await apply(context, steps, applied)
            return None
        check_idle(await context.control().read_state(), release.stack)
        removed = tuple(step.id for step in rest if (step.kind, step.action) == ("service", "remove"))
        await apply(context, [_sparing(step, removed) for step in first], applied)
        state = await control.read_state()
        now = max(state.at, context.clock.now())
        release = await with_route_check(control.open_stream, now, state, replace(release, steps=encoded))
        await context.submit(StartRelease(release=release, follows=follows))
        # A take-over's steps wait for a pull and a snapshot, whose progress the client follows.
        if release.takeover:
            return (await control.read_state()).releases[release.id].number
        release = await _wait_until_applied(context, release.id)
    except ClusterError as error:
        raise StackError("stack", release.stack, error) from None
    applied += rest[: release.applied]
    if release.applied < len(rest):
        raise StackError("stack", release.stack, FailedPrecondition(release.reason))
    return release.number


def _is_preparation(step: Step) -> bool:
    return step.kind not in ("service", "network") and step.action != "remove"


def _sparing(step: Step, services: tuple[str, ...]) -> Step:
    """Return the step so that a new revision of a secret or config does not restart the given `services`.

    Those are the services that the plan removes.
    """
    if not isinstance(step.command, ReviseFile):
        return step
    return dataclasses.replace(step, command=replace(step.command, skip=step.command.skip + services))


async def _wait_until_applied(context: ApiContext, release_id: str) -> Release:
    control = context.control()
    state = await control.read_state()
    while (release := state.releases.get(release_id)) is not None and release.steps:
        await control.wait_changed(state.version, timeout=STOP_MARGIN)
        state = await control.read_state()
    if release is None:
        raise Unavailable("it was removed during the release")
    return release


async def apply(context: ApiContext, steps: list[Step], applied: list[Step]) -> None:
    """Apply the steps, and append each to `applied` once it is stored. Those of one kind are submitted
    concurrently, so that they share Raft entries. Raises StackError.
    """
    for _, grouped in groupby(steps, _group_key):
        pending = list(grouped)
        for start in range(0, len(pending), BATCH_SIZE):
            batch = pending[start : start + BATCH_SIZE]
            errors = await asyncio.gather(*(_attempt(context, step) for step in batch))
            applied += (step for step, rejection in zip(batch, errors, strict=True) if rejection is None)
            for step, first_error in zip(batch, errors, strict=True):
                # Retry once: it may have run before the step that frees its port.
                retry = isinstance(first_error, InvalidArgument)
                if (error := await _attempt(context, step) if retry else first_error) is not None:
                    raise StackError(step.kind, step.name, error)
                if retry:
                    applied.append(step)
        for step in (step for step in pending if step.awaits_tasks):
            try:
                await _wait_until_stopped(context, step.id)
            except ClusterError as error:
                raise StackError(step.kind, step.name, error) from None


def _group_key(step: Step) -> tuple[str, bool, int]:
    """Return the batching key. Each network is its own batch, so that subnets are allocated in validated
    order.
    """
    return (step.id if step.kind == "network" else step.kind), step.action == "remove", step.stage


async def _attempt(context: ApiContext, step: Step) -> ClusterError | None:
    try:
        if step.kind == "directory":
            control = context.control()
            await create_directory(control.open_stream, await control.read_state(), step.id, step.name)
        elif step.command is not None:
            await _submit(context, step.command)
    except ClusterError as error:
        return error
    return None


async def _submit(context: ApiContext, command: AnyCommand) -> None:
    if isinstance(command, CreateNetwork):
        await submit_network(context, command)
        return
    for attempts_left in reversed(range(MAX_UPDATE_ATTEMPTS)):
        try:
            await context.submit(command)
            return
        except OutOfSequence:
            if not attempts_left or not isinstance(command, UpdateService):
                raise
            current = (await context.control().read_state()).services.get(command.service)
            command = replace(command, version=current.version if current else 0)


async def _wait_until_stopped(context: ApiContext, service_id: str) -> None:
    """Wait until no task of a removed service can be running. Raises ClusterError."""
    control = context.control()
    loop = asyncio.get_running_loop()
    state = await control.read_state()
    started = loop.time()
    while tasks := [task for task in state.tasks_of(service_id) if holds_resources(task.status.state)]:
        grace = max(task.view.container.stop_time for task in tasks) / 1e9
        if (remaining := started + grace + STOP_MARGIN - loop.time()) <= 0:
            raise Unavailable(
                f"it was removed, but its task on node {node_name(state, tasks[0].node_id)} has not stopped: "
                "make sure that it has before you deploy again"
            )
        state = await control.wait_changed(state.version, timeout=remaining)
