"""Changes the snapshot settings, once the repository has been tested from every node."""

from contextlib import suppress
from typing import Any

import msgspec
from msgspec.structs import asdict, replace

from swarmpy.api.context import ApiContext
from swarmpy.api.errors import HttpError
from swarmpy.features.snapshots.api.repository import parse_repository
from swarmpy.features.snapshots.plan.admission import NOT_CONFIGURED, check_settings
from swarmpy.features.snapshots.plan.schedule import settings_of
from swarmpy.features.snapshots.port.restic import Restic, ResticError
from swarmpy.features.snapshots.streams.nodes import probe_gateway, probe_repository, remove_copies
from swarmpy.features.snapshots.streams.store import NodeStore
from swarmpy.features.snapshots.streams.volume_repositories import VolumeRepositories
from swarmpy.model.commands import ConfigureSnapshots
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.lifecycle import Role
from swarmpy.model.objects import BuiltInRepository, Repository, SnapshotSettings
from swarmpy.model.restic import BUILT_IN
from swarmpy.model.snapshots import host_of
from swarmpy.model.streams.snapshots import ProbeParams
from swarmpy.plan.admission.cluster import require_cluster
from swarmpy.plan.cluster.defaults import (
    DEFAULT_KEEP_LAST,
    NEW_REPOSITORY_KEEP,
    SNAPSHOT_SCHEDULE,
    built_in_snapshots,
)
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.fan_out import ask_each


class Update(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The request's body. None keeps a setting."""

    repository: dict[str, Any] | None = None
    schedule: str | None = None
    timezone: str | None = None
    keep: dict[str, int] | None = None
    exclude: tuple[str, ...] | None = None
    include: tuple[str, ...] | None = None
    freeze_timeout: int | None = None
    command_timeout: int | None = None
    verify_weeks: int | None = None
    resume: bool = False
    test: bool = False
    force: bool = False


def updated(
    now: int, old: SnapshotSettings | None, update: Update, built_in: BuiltInRepository | None = None
) -> SnapshotSettings:
    """Return the new settings. Raises HttpError or InvalidArgument.

    Stored credentials are never used for another location.
    """
    given = update.repository or {}
    if old is None and not given.get("location"):
        raise HttpError(400, NOT_CONFIGURED)
    location = given.get("location", old.repository.location if old else "")
    if location == BUILT_IN:
        if built_in is None or given.keys() - {"location"}:
            raise HttpError(400, "the cluster makes the built-in repository's password: give no credentials")
        given = asdict(built_in.repository)
    same = old is not None and location == old.repository.location
    repository = parse_repository((asdict(old.repository) if old and same else {}) | given)
    initial = SnapshotSettings(repository=repository, schedule=old.schedule if old else SNAPSHOT_SCHEDULE)
    if repository.is_built_in:
        initial = built_in_snapshots(now, repository)
    base = old or initial
    # Built-in and external repositories have different default schedules and retention.
    if base.repository.is_built_in != repository.is_built_in:
        base = replace(base, schedule=initial.schedule, keep=initial.keep)
    names = (
        "schedule",
        "timezone",
        "keep",
        "exclude",
        "include",
        "freeze_timeout",
        "command_timeout",
        "verify_weeks",
    )
    changes = {name: value for name in names if (value := getattr(update, name)) is not None}
    if update.keep:
        changes["keep"] = {"last": DEFAULT_KEEP_LAST} | update.keep
    new = replace(
        base, repository=repository, suspended=base.suspended and same and not update.resume, **changes
    )
    check_settings(new)
    if not same or (new.schedule, new.timezone, new.suspended) != (
        base.schedule,
        base.timezone,
        base.suspended,
    ):
        new = replace(new, since=now)
    return new


async def configure(context: ApiContext, restic: Restic, update: Update, request_id: str) -> dict[str, Any]:
    """Apply an update, and return what the test of the repository found. Raises HttpError or ClusterError."""
    state = await context.control().read_state()
    old = settings_of(state)
    new = updated(context.clock.now(), old, update, require_cluster(state).built_in)
    result: dict[str, Any] = {"created": False, "tested": [], "failed": []}
    if new.repository.is_built_in:
        result = await _test_built_in(context, state) if update.test else result
    elif update.repository or update.resume or update.test:
        is_new = old is None or old.repository.location != new.repository.location
        if is_new and not update.force:
            await _refuse_own_disk(restic, state, new.repository)
        result = await _test(context, restic, state, new.repository, may_create=is_new)
        # Without a retention policy, a new repository would fill its storage.
        if result["created"] and update.keep is None and not new.keep:
            new = replace(new, keep=NEW_REPOSITORY_KEEP)
    if result["failed"] and not update.force:
        raise HttpError(
            400,
            "the repository does not work from every node, so nothing was changed:\n"
            + "".join(f"  {item['node']}: {item['error']}\n" for item in result["failed"])
            + "Repair the storage or these nodes, or use --force to take snapshots that lack their volumes.",
        )
    if new != old:
        await _follow_password(restic, state, old, new)
        if settings_of(await context.control().read_state()) != old:
            raise HttpError(409, "the snapshot settings were changed meanwhile: try again")
        await context.submit(ConfigureSnapshots(request_id=request_id, settings=new))
    return result


async def _follow_password(
    restic: Restic, state: ClusterState, old: SnapshotSettings | None, new: SnapshotSettings
) -> None:
    """Give the volumes' repositories the main repository's password, if the user has changed that."""
    if old is None or old.repository.location != new.repository.location:
        return
    if old.repository.password == new.repository.password:
        return
    try:
        found = await VolumeRepositories.find(restic, new.repository, require_cluster(state).id)
        errors = await found.change_password(old.repository.password)
    except ResticError as error:
        errors = [str(error)]
    if errors:
        raise HttpError(
            400,
            f"the repositories of some volumes still have the old password: {'; '.join(errors)}. "
            "Keep both passwords, and run the command again",
        )


async def _refuse_own_disk(restic: Restic, state: ClusterState, repository: Repository) -> None:
    """Refuse a repository on the local disk of a cluster's only node.

    With several nodes, the test shows whether a path is shared. With one, it would pass on any disk.
    """
    if len(state.nodes) == 1 and await restic.is_local(repository):
        raise HttpError(
            400,
            f"{repository.location} is not on a network file system, so the snapshots would be lost with the "
            "only node: mount other storage there, use S3 or SFTP, or accept that with --force",
        )


async def _test(
    context: ApiContext, restic: Restic, state: ClusterState, repository: Repository, *, may_create: bool
) -> dict[str, Any]:
    """Test the repository from this manager and the nodes, and create it if it is missing and `may_create`.

    A repository in use is never created again: it may be missing only because its file system is not mounted.
    """
    created = False
    managers = [node for node in state.nodes if node.role is Role.MANAGER]
    cluster_id = require_cluster(state).id
    open_stream = context.control().open_stream
    params = ProbeParams(repository=repository, host=host_of(cluster_id), snapshot_id=context.new_id())
    try:
        try:
            await restic.identify(repository)
        except ResticError as error:
            if not (error.missing and may_create):
                raise
            with suppress(ResticError):  # the steps below give a more precise error
                await restic.gateway.discard_unfinished(repository)
            await restic.init(repository)
            created = True
        direct = await probe_repository(open_stream, restic, managers, params)
        relayed = await probe_gateway(open_stream, restic.gateway, list(state.nodes), params, cluster_id)
    except ResticError as error:
        name = state.nodes[context.local.view().node_id].hostname
        advice = "; to start a new one there, use --disable first" if error.missing else ""
        raise HttpError(400, f"cannot use the repository from node {name}: {error}{advice}") from None
    problems = relayed | direct
    names = sorted((node.hostname, node.id) for node in state.nodes)
    return {
        "created": created,
        "tested": [name for name, key in names if key not in problems],
        "failed": [
            {"node": name, "error": problems[key].removeprefix(f"node {name}: ")}
            for name, key in names
            if key in problems
        ],
    }


async def _test_built_in(context: ApiContext, state: ClusterState) -> dict[str, Any]:
    """Test that each node could store snapshots."""
    async with NodeStore(context.control).session() as session:
        holdings = await session.survey(list(state.nodes))
    nodes = sorted(state.nodes, key=lambda node: node.hostname)
    failed = [
        {"node": node.hostname, "error": "it does not answer"} for node in nodes if node.id not in holdings
    ]
    return {
        "created": False,
        "tested": [one.hostname for one in nodes if one.id in holdings],
        "failed": failed,
    }


async def password(context: ApiContext) -> str:
    """Return the built-in repository's password, and note that somebody has it."""
    state = await context.control().read_state()
    built_in = require_cluster(state).built_in
    if built_in is None:
        raise FailedPrecondition("the cluster is still being upgraded: try again in a moment")
    if (settings := settings_of(state)) is not None and not settings.password_shown:
        await context.submit(ConfigureSnapshots(settings=replace(settings, password_shown=True)))
    return built_in.repository.password


async def disable(context: ApiContext, request_id: str) -> dict[str, Any]:
    """Remove the settings and the nodes' local copies, and return the nodes that still have theirs."""
    control = context.control()
    state = await control.read_state()
    if settings_of(state) is not None:
        await context.submit(ConfigureSnapshots(request_id=request_id, settings=None))
    problems = await ask_each(state.nodes, lambda node: remove_copies(control.open_stream, state, node))
    return {
        "failed": [{"node": state.nodes[key].hostname, "error": error} for key, error in problems.items()]
    }
