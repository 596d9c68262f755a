"""Admission of the commands of followed stacks. A poll's result decides which builds and previews exist."""

import zlib
from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from swarmpy.features.git.plan import preview_grants, previews, settings, status, tags, variables
from swarmpy.features.stacks.plan import reading
from swarmpy.features.stacks.plan.releases import execution
from swarmpy.features.stacks.plan.releases.ledger import Ledger
from swarmpy.features.stacks.plan.settings import stored
from swarmpy.features.users.plan.admission import check_stack_name
from swarmpy.model import commands as c
from swarmpy.model.audit import Caller
from swarmpy.model.errors import AlreadyExists, FailedPrecondition, NotFound
from swarmpy.model.ids import derive_id
from swarmpy.model.kinds import SERVICE, USER
from swarmpy.model.objects import Build, BuildState, Follow, FollowSettings, Release, Undeployed, User
from swarmpy.plan.admission import choices
from swarmpy.plan.declaration import ROUTINE, AdmitStep, Admitted, Compound, Declaration, Permission
from swarmpy.plan.diagnostics import release_outcome
from swarmpy.plan.levels import require_gate
from swarmpy.plan.lookup.stacks import owned
from swarmpy.plan.orchestrator import completion
from swarmpy.plan.releases import history
from swarmpy.plan.volume_lifecycle.image_volumes import kept_file_warnings
from swarmpy.plan.volumes import checkpoints
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState

KEPT_BUILDS = 10
RUN_RETENTION = 60 * 10**9
"""The minimum time (ns) to keep a finished build for `swarmpy run`.

Its client must still be able to read the outcome.
"""
MAX_SKIPPED = 10
MAX_REASON_LENGTH = 32_000
"""Enough for a list of all that a commit lacks."""


def _find(state: ClusterState, stack: str) -> Follow:
    if (found := state.follows.get(stack)) is None:
        raise NotFound(f"stack {stack} follows no repository: see 'swarmpy stack ls'")
    return found


def _deployer(state: ClusterState, stack: str) -> User:
    """Return the user for the stack's commits. It has no credentials, so nobody can log in as it."""
    user = User(id=derive_id("follow", stack), name=f"git@{stack}", role="deployer", stacks=(stack,))
    if (other := state.named(USER, user.name)) is not None and other.id != user.id:
        raise AlreadyExists(f"user {user.name} exists, and following the stack needs that name: remove it")
    return user


def _follow(now: int, state: ClusterState, command: c.FollowStack) -> Admitted:
    check_stack_name(command.stack)
    settings.check_repository(command.repository)
    old = state.follows.get(command.stack) or Follow(id=command.stack)
    if old.parent:
        raise FailedPrecondition(f"stack {old.id} is a preview: change the settings of stack {old.parent}")
    ledger = Ledger(now, state)
    if command.settings is None:
        repository = command.repository
        if old.settings and old.repository:  # the stack keeps following its old repository
            keys = {"private_key": repository.private_key, "public_key": repository.public_key}
            repository = replace(old.repository, **keys)
        return [Put(replace(old, repository=repository), "deploy key")], c.Result(id=old.id)
    settings.check(command.settings)
    has_other_routes = _store_settings(ledger, old, command)
    user = _deployer(state, old.id)
    new = replace(tags.with_settings(old, command.settings), repository=command.repository, user_id=user.id)
    new = replace(new, error="", changed_at=now, requested_at=now)
    if not old.branch:
        ledger.apply(reading.for_first_commit(state, old.id))
    if command.redeploy:
        new = replace(new, redeploy=True, take_over=command.take_over)
        _supersede(ledger, old.id)
    ledger.apply([Put(user, "stack followed"), Put(new, "stack followed")])
    if command.repeat_running:
        _deploy_variables(ledger, new)
    for preview in status.previews_of(state, old.id):
        if not command.settings.previews or preview.host.partition(".")[2] != command.settings.preview_domain:
            _remove_preview(ledger, preview)
        elif old.settings and old.settings.preview_grants != command.settings.preview_grants:
            common = (old.settings.preview_grants, command.settings.preview_grants)
            grants = preview_grants.with_common(state, preview, *common)
            ledger.apply(Put(item, "grants changed") for item in (grants, replace(preview, redeploy=True)))
        elif old.settings and old.settings.preview_variables != command.settings.preview_variables:
            ledger.apply([Put(replace(preview, redeploy=True), "variables changed")])
        elif has_other_routes:
            ledger.apply([Put(replace(preview, redeploy=True), "routes changed")])
    return ledger.changes, c.Result(id=old.id)


def _store_settings(ledger: Ledger, old: Follow, command: c.FollowStack) -> bool:
    """Store what the command does to the stack's settings, and return whether it changes their routes."""
    earlier = stored.of(ledger.state, old.id)
    settings = command.stack_settings or earlier
    if old.settings is None:  # the first commit ends a stop, as `stack deploy` does
        settings = replace(settings, replicas={})
    if settings != earlier:
        ledger.apply(stored.put(ledger.state, settings))
    return settings.routes != earlier.routes


def _change_variables(now: int, state: ClusterState, command: c.ChangeVariables) -> Admitted:
    new = variables.changed(variables.settings_of(state, command.stack), command)
    settings.check(new)
    ledger = Ledger(now, state)
    if command.deploy:
        for follow in variables.affected(ledger.state, command.stack, previews=command.previews):
            _deploy_variables(ledger, follow)
    ledger.apply([Put(replace(ledger.state.follows[command.stack], settings=new), "variables changed")])
    return ledger.changes, c.Result(id=command.stack)


def _deploy_variables(ledger: Ledger, follow: Follow) -> None:
    """Redeploy the running commit with the new variables. If none has run yet, retry the last build."""
    state = ledger.state
    last = status.last_build(state, follow.id)
    if last is None:
        return
    head = last.head or last.commit
    if commit := status.running_commit(state, follow):
        if last.state == "building" and not last.head:  # the interrupted build is repeated after this one
            ledger.apply([Put(replace(follow, redeploy=True), "build postponed")])
        digests = status.tried_digests(state, last) if commit == head else {}
        _start(ledger, replace(_next_build(state, follow.id, commit), head=head, digests=digests))
        return
    if last.state == "building" or (last.state == "failed" and not status.has_served(state, follow.id)):
        _start(ledger, _next_build(state, follow.id, head))


def _unfollow(now: int, state: ClusterState, command: c.UnfollowStack) -> Admitted:
    follow = _find(state, command.stack)
    ledger = Ledger(now, state)
    if command.forget:
        if follow.branch:
            raise FailedPrecondition(f"stack {follow.id} follows a repository: unfollow it first")
        for preview in status.previews_of(state, follow.id):
            _remove_preview(ledger, preview)
        return [*ledger.changes, *_forget(state, follow)], c.Result(id=follow.id)
    if follow.parent:
        _expire(ledger, follow)
        return ledger.changes, c.Result(id=follow.id)
    for preview in status.previews_of(state, follow.id):  # previews stop when their parent has no branch
        _supersede(ledger, preview.id)
        ledger.apply([Put(replace(preview, redeploy=True), "preview stopped")])
    last = history.latest(state, follow.id)
    if last is not None and last.state == "running" and last.user_id == follow.user_id:
        # The stack's git user is deleted below, and a release cannot be completed or rolled back on behalf of
        # a deleted user.
        ledger.put(replace(last, user_id=""))
    kept = None
    if follow.settings:
        kept = replace(
            follow, branch="", user_id="", error="", registry_error="", skipped={}, take_over=False
        )
    return [*ledger.changes, *_forget(state, follow, kept)], c.Result(id=follow.id)


def _forget(state: ClusterState, follow: Follow, kept: Follow | None = None) -> list[Change]:
    """Delete the stack's builds and user, and replace its object with `kept`, if any."""
    keys = [
        ("build", item.id)
        for item in (*status.builds_of(state, follow.id), *status.runs_of(state, follow.id))
    ]
    if follow.user_id in state.users:
        keys.append(("user", follow.user_id))
    if follow.parent and follow.id in state.grants:
        keys.append(("grant", follow.id))
    if not kept and not owned(state, SERVICE, follow.id):
        keys += (change.key for change in choices.after_stack_removal(state, follow.id))
        if follow.id in state.stack_settings:
            keys.append(("stack-setting", follow.id))
    cause = "stack unfollowed"
    last = Put(kept, cause) if kept else Delete("follow", follow.id, cause)
    return [*(Delete(kind, key, cause) for kind, key in keys), last]


def _forget_preview(_now: int, state: ClusterState, command: c.ForgetPreview) -> Admitted:
    preview = state.follows.get(command.stack)
    return _forget(state, preview) if preview and preview.removing else [], c.Result()


def _request_poll(now: int, state: ClusterState, command: c.RequestPoll) -> Admitted:
    follow = _find(state, command.stack)
    ledger = Ledger(now, state)
    if command.redeploy:
        ledger.apply([Put(replace(follow, redeploy=True), "redeployment requested")])
    origin = status.origin_of(ledger.state, ledger.state.follows[follow.id])
    ledger.apply([Put(replace(origin, requested_at=now), "poll requested")])
    return ledger.changes, c.Result(id=follow.id)


def _request_run(now: int, state: ClusterState, command: c.RequestRun) -> Admitted:
    """Start the build that adds a service for `swarmpy run`, or join the one that is under way."""
    follow = _find(state, command.stack)
    if not (follow.branch and (commit := status.running_commit(state, follow))):
        raise FailedPrecondition(f"stack {follow.id} runs no commit: name its Compose file with -c")
    if command.no_deps:
        require_gate(state, "runs from a commit with --no-deps")
    runs = status.runs_of(state, follow.id)
    wanted = (command.service, command.no_deps, "building")
    if same := next((one for one in runs if (one.run, one.no_deps, one.state) == wanted), None):
        return [], c.Result(id=same.id)
    ended = (one for one in runs if one.state != "building")
    old = [one for one in ended if one.run == command.service or now > one.ended_at + RUN_RETENTION]
    if len(runs) - len(old) >= KEPT_BUILDS:
        raise FailedPrecondition(f"stack {follow.id} has {KEPT_BUILDS} other runs: try again in a minute")
    key = derive_id("run", follow.id, command.service, state.version)
    build = Build(
        id=key, stack=follow.id, number=0, commit=commit, run=command.service, no_deps=command.no_deps
    )
    changes: list[Change] = [Delete("build", one.id, "build expired") for one in old]
    return [*changes, Put(build, "run requested")], c.Result(id=key)


def _record_poll(now: int, state: ClusterState, command: c.RecordPoll) -> Admitted:
    """Record a poll of the repository, request a build of what is new, and update the previews.

    A listing that lacks the followed branch may be incomplete, so no preview is removed because of it.
    """
    follow = state.follows.get(command.stack)
    if follow is None or not follow.branch or command.at < max(follow.changed_at, follow.polled_at):
        return [], c.Result()
    missing = ""
    if follow.branch not in command.heads:
        missing = f"it has {tags.describe_missing(follow.settings or FollowSettings(branch=follow.branch))}"
    elif command.tag:
        follow = tags.advanced(follow, command.tag, command.heads[follow.branch])
    follow = replace(follow, polled_at=command.at, error=(command.error or missing)[:MAX_REASON_LENGTH])
    follow = replace(follow, registry_error=command.registry_error[:MAX_REASON_LENGTH])
    ledger = Ledger(now, state)
    ledger.apply([Put(follow, "polled")])
    if not follow.error:
        _build_if_new(ledger, follow, follow.tag_commit or command.heads[follow.branch], command.digests)
        _update_previews(ledger, follow.id, command.heads)
    return ledger.changes, c.Result()


def is_news(now: int, state: ClusterState, command: c.RecordPoll) -> bool:
    """Return whether recording a poll would change more than the time of the last one."""
    old = state.follows.get(command.stack)
    if old is None:
        return False
    same = {"polled_at": old.polled_at, "version": old.version, "updated_at": old.updated_at}
    return old.requested_at >= old.polled_at or any(
        not (
            isinstance(change, Put)
            and isinstance(change.item, Follow)
            and replace(change.item, **same) == old
        )
        for change in _record_poll(now, state, command)[0]
    )


def _build_if_new(ledger: Ledger, follow: Follow, commit: str, digests: dict[str, str]) -> None:
    last = status.last_build(ledger.state, follow.id)
    if last is not None and last.head == commit and last.state == "building" and not last.reason:
        return  # a build for changed variables finishes first, unless it is stuck
    watched = status.watched_images(ledger.state, follow)
    has_moved = any(digests.get(name, digest) != digest for name, digest in watched.items())
    is_new = follow.redeploy or last is None or (last.head or last.commit) != commit
    if not is_new and not has_moved:
        return
    build = replace(_next_build(ledger.state, follow.id, commit), take_over=follow.take_over)
    if not is_new:
        build = replace(build, for_images=True, digests=watched | digests)
    committed_at = ledger.now if follow.parent else 0
    ledger.apply([Put(replace(follow, redeploy=False, take_over=False, committed_at=committed_at))])
    _start(ledger, build)


def _next_build(state: ClusterState, stack: str, commit: str) -> Build:
    last = status.last_build(state, stack)
    number = last.number + 1 if last else 1
    return Build(
        id=derive_id("build", stack, number, state.version), stack=stack, number=number, commit=commit
    )


def _start(ledger: Ledger, build: Build) -> None:
    _supersede(ledger, build.stack)
    expired = status.builds_of(ledger.state, build.stack)[: 1 - KEPT_BUILDS]
    ledger.apply([*(Delete("build", item.id, "build expired") for item in expired), Put(build, "new build")])


def _supersede(ledger: Ledger, stack: str) -> None:
    if (last := status.last_build(ledger.state, stack)) is not None and last.state == "building":
        ledger.apply([_ended(ledger.now, last, "superseded", "")])


def _ended(now: int, build: Build, state: BuildState, reason: str) -> Put:
    return Put(replace(build, state=state, reason=reason[:MAX_REASON_LENGTH], ended_at=now), f"build {state}")


def _update_previews(ledger: Ledger, stack: str, heads: dict[str, str]) -> None:
    options = ledger.state.follows[stack].settings
    assert options is not None
    wanted = previews.matching(options, heads)
    for preview in status.previews_of(ledger.state, stack):
        commit = wanted.pop(preview.branch, "")
        if preview.removing:
            continue
        if not commit:
            _remove_preview(ledger, preview)
            continue
        _build_if_new(ledger, preview, commit, {})
        if ledger.now - ledger.state.follows[preview.id].committed_at >= previews.LIFETIME:
            _expire(ledger, preview)
    follow = ledger.state.follows[stack]
    expired = {branch: commit for branch, commit in follow.expired.items() if heads.get(branch) == commit}
    skipped = {}
    for branch in (branch for branch in wanted if branch not in expired):
        name = previews.stack_name(stack, branch)
        if (
            sum(not item.removing for item in status.previews_of(ledger.state, stack))
            >= options.preview_limit
        ):
            skipped[branch] = f"--preview-limit is {options.preview_limit}"
        elif previews.is_taken(ledger.state, name) or ledger.state.named(USER, f"git@{name}"):
            skipped[branch] = f"the stack name {name} is in use"
        else:
            host = previews.host_name(ledger.state, stack, branch, options.preview_domain)
            user = _deployer(ledger.state, name)
            preview = Follow(id=name, parent=stack, branch=branch, host=host, user_id=user.id)
            grants = preview_grants.with_common(ledger.state, preview, (), options.preview_grants)
            ledger.apply(Put(item, "preview created") for item in (user, grants, preview))
            _build_if_new(ledger, preview, wanted[branch], {})
    ledger.apply([Put(replace(follow, expired=expired, skipped=dict(list(skipped.items())[:MAX_SKIPPED])))])


def _remove_preview(ledger: Ledger, preview: Follow) -> None:
    _supersede(ledger, preview.id)
    ledger.apply([Put(replace(preview, removing=True), "preview removed")])


def _expire(ledger: Ledger, preview: Follow) -> None:
    """Remove a preview until its branch has a new commit."""
    parent = ledger.state.follows.get(preview.parent)
    if parent is not None and (last := status.last_build(ledger.state, preview.id)) is not None:
        ledger.apply(
            [Put(replace(parent, expired=parent.expired | {preview.branch: last.head or last.commit}))]
        )
    _remove_preview(ledger, preview)


def _digests(build: Build, found: dict[str, str]) -> dict[str, str]:
    """Return the image digests to record for a build, given those `found` in the registries.

    A build that only changes variables records no newer digests than it started with. So it neither resumes
    the image updates that a rollback has suspended, nor retries an image update that has failed.
    """
    if not found or (build.head and not build.digests):
        return build.digests
    if build.head:
        return {name: build.digests.get(name, digest) for name, digest in found.items()}
    return found


def _update_build(
    now: int, state: ClusterState, command: c.UpdateBuild, _caller: Caller | None, admit: AdmitStep
) -> Admitted:
    """Record a build's progress or result.

    The build leaves the state "building" in the same Raft log entry that starts its release, so a build
    cannot start two releases.
    """
    build = state.builds.get(command.id)
    if build is None or build.state != "building":
        raise NotFound("the build has been superseded")
    build = replace(build, author=command.author, subject=command.subject, log=command.log)
    build = replace(
        build, reason=command.reason[:MAX_REASON_LENGTH], digests=_digests(build, command.digests)
    )
    follow = state.follows[build.stack]
    ledger = Ledger(now, state)
    ledger.apply([Put(build, "build progress")])
    if command.has_closed_ports and not follow.has_closed_ports:
        follow = replace(follow, has_closed_ports=True)
        ledger.apply([Put(follow, "ports left out")])
    if command.outcome == "expired":
        _expire(ledger, follow)
    elif command.outcome == "failed":
        ledger.apply([_ended(now, build, "failed", command.reason)])
        if build.head:
            _set_undeployed(ledger, follow, (replace(one, has_failed=True) for one in follow.undeployed))
    elif command.release is not None:
        release = variables.with_changes(state, follow, build, command.release)
        _set_undeployed(ledger, follow, ())
        execution.start(ledger, replace(release, stack=follow.id, user_id=follow.user_id), admit)
        started = ledger.state.releases[command.release.id]
        previous = history.latest(state, follow.id)
        if not command.release.steps and previous is not None and previous.state == "succeeded":
            # A release without steps has nothing to check or to roll back.
            ledger.end(started, release_outcome.Verdict("succeeded"))
        ledger.apply([Put(replace(build, state="deploying", release_id=started.id, release=started.number))])
    elif command.outcome == "deployed":
        ledger.apply([_ended(now, build, "succeeded", "")])
        if not build.run:
            _set_undeployed(ledger, follow, ())
    return ledger.changes, c.Result(id=build.id)


def _set_undeployed(ledger: Ledger, follow: Follow, changes: Iterable[Undeployed]) -> None:
    if follow.undeployed:
        ledger.apply([Put(replace(follow, undeployed=tuple(changes)), "variables deployed")])


def settled(now: int, state: ClusterState) -> list[Change]:
    """Return the changes that give builds the outcome of their releases."""
    changes: list[Change] = []
    for build in (item for item in state.builds if item.state == "deploying"):
        release = state.releases.get(build.release_id)
        if release is None:
            changes.append(_ended(now, build, "superseded", "the stack was removed"))
        elif release.state != "running":
            logged = _with_remarks(state, build, release)
            changes.append(_ended(release.ended_at, logged, release.state, release.reason))
    return changes


def _with_remarks(state: ClusterState, build: Build, release: Release) -> Build:
    """Append the release's warnings and notes to the build's log, such as a skipped checkpoint."""
    warnings = sorted(
        f"Warning: service {item.service}: {checkpoints.describe(state, item)}\n"
        for item in state.checkpoints
        if item.stack == build.stack and item.phase == "skipped" and item.since >= release.created_at
    )
    for service in filter(None, map(state.service_named, release.changed)):
        warnings += [f"Warning: {text}\n" for text in kept_file_warnings(state, service)]
    remarks = [*warnings, *_first_completions(state, build)]
    if not remarks:
        return build
    log = status.log_of(build) + "".join(remarks)
    return replace(build, log=zlib.compress(log.encode()))


def _first_completions(state: ClusterState, build: Build) -> Iterator[str]:
    """Yield a note for each service that has first completed since the last build with a release ended."""
    since = max((one.ended_at for one in status.builds_of(state, build.stack) if one.release), default=0)
    for service in owned(state, SERVICE, build.stack):
        ends = [task.state_since for task in state.tasks_of(service.id) if completion.has_completed(task)]
        if ends and min(ends) > since:
            yield f"Note: service {service.name}: {completion.NOTE}\n"


def _settle(now: int, state: ClusterState, _command: c.SettleBuilds) -> Admitted:
    return settled(now, state), c.Result()


COMMANDS = (
    Declaration(c.FollowStack, _follow),
    Declaration(c.ChangeVariables, _change_variables, Permission.OWN_FOLLOW, audit="stack variables changed"),
    Declaration(c.UnfollowStack, _unfollow),
    Declaration(c.RequestPoll, _request_poll, Permission.OWN_FOLLOW, audit=ROUTINE),
    Declaration(c.RequestRun, _request_run, Permission.OWN_FOLLOW, audit=ROUTINE),
    Declaration(c.RecordPoll, _record_poll, audit=ROUTINE),
    Declaration(c.UpdateBuild, Compound(_update_build), audit=ROUTINE),
    Declaration(c.SettleBuilds, _settle, audit=ROUTINE),
    Declaration(c.ForgetPreview, _forget_preview, audit=ROUTINE),
)
