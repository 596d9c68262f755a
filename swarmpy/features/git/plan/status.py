"""Queries on followed stacks and their builds, and how they are described to users."""

import zlib
from collections.abc import Iterator
from urllib.parse import quote

from swarmpy.features.git.plan import returns, waits
from swarmpy.model.kinds import SERVICE
from swarmpy.model.objects import Build, Follow, Release, Service
from swarmpy.plan.lookup.stacks import owned
from swarmpy.plan.problem_types import MINUTE, Facts, Problem
from swarmpy.plan.releases import history
from swarmpy.state.cluster_state import ClusterState

MAX_DETAIL = 400
"""Characters of a problem's detail that fit in a notification's line."""


def builds_of(state: ClusterState, stack: str) -> list[Build]:
    """Return the builds of a stack's commits, oldest first."""
    builds = state.indexes["build", "stack"].get(stack, {}).values()
    return sorted((item for item in builds if not item.run), key=lambda item: item.number)


def runs_of(state: ClusterState, stack: str) -> list[Build]:
    """Return a stack's builds for `swarmpy run`."""
    return [item for item in state.indexes["build", "stack"].get(stack, {}).values() if item.run]


def last_build(state: ClusterState, stack: str) -> Build | None:
    """Return a stack's newest build."""
    return next(reversed(builds_of(state, stack)), None)


def previews_of(state: ClusterState, stack: str) -> list[Follow]:
    """Return a stack's previews, including those that are being removed."""
    return [item for item in state.follows if item.parent == stack]


def origin_of(state: ClusterState, follow: Follow) -> Follow:
    """Return the Follow that holds the repository and the settings: a preview's parent, or `follow`."""
    return state.follows.get(follow.parent) or follow


def is_stopped(state: ClusterState, follow: Follow) -> bool:
    """Return whether this is a preview of an unfollowed stack, of which only the data is kept."""
    return bool(follow.parent) and not follow.removing and not origin_of(state, follow).branch


def is_held(state: ClusterState, build: Build) -> bool:
    """Return whether a person has rolled back the stack, or one of its services, since the build ended."""
    if build.state not in ("succeeded", "failed"):
        return False
    returned = returns.find(state, build.stack)
    if returned is not None and returned.created_at > build.ended_at:
        return True
    return any(
        release.source == "rollback" and release.created_at > build.ended_at
        for release in history.releases_of(state, build.stack)
        if not _only_reverts_variables(release)
    )


def _only_reverts_variables(release: Release) -> bool:
    return bool(release.restores) and not (release.applied or release.steps or release.data)


def running_commit(state: ClusterState, follow: Follow) -> str:
    """Return the commit that the stack's services were deployed from, or "" if none of the repository's."""
    if not owned(state, SERVICE, follow.id):
        return ""
    if returned := returns.find(state, follow.id):
        return returns.commit_of(state, returned)
    origin = None
    for release in history.lineage(state, follow.id):
        if release.source in ("deploy", "rollback"):
            origin = release
    if origin is None or origin.dirty:
        return ""
    if origin.source == "rollback":  # to a release that is no longer on record
        return origin.commit
    if origin.state == "failed" and history.last_successful(state, follow.id, origin.number) is None:
        return ""
    is_built = any(build.commit == origin.commit for build in builds_of(state, follow.id))
    return origin.commit if is_built or origin.user_id == follow.user_id else ""


def rollback_holds(state: ClusterState, follow: Follow) -> bool:
    """Return whether the last commit that was tried has been rolled back.

    Later builds that only changed variables are ignored. A failed commit counts as rolled back once one of
    its tasks has started, because another attempt may migrate data again.
    """
    builds = builds_of(state, follow.id)
    if not builds or follow.redeploy:
        return False
    pushed = next((build for build in reversed(builds) if not build.head), None)
    if pushed is None:
        return builds[-1].head != builds[-1].commit
    if is_held(state, pushed):
        return True
    running = running_commit(state, follow)
    if pushed.state != "failed":
        return bool(pushed.release) and running not in ("", pushed.commit)
    has_started = any(_has_started(state, build) for build in builds if build.commit == pushed.commit)
    return has_started and has_served(state, follow.id) and (running != pushed.commit or pushed.for_images)


def _has_started(state: ClusterState, build: Build) -> bool:
    release = state.releases.get(build.release_id)
    return bool(build.release) and not (release and release.started_nothing)


def has_served(state: ClusterState, stack: str) -> bool:
    """Return whether the stack has services, and not only from releases that have failed."""
    outcomes = {release.state for release in history.releases_of(state, stack)} - {"superseded"}
    return bool(owned(state, SERVICE, stack)) and outcomes != {"failed"}


def watched_images(state: ClusterState, follow: Follow) -> dict[str, str]:
    """Return by NAME:TAG the digests whose change would deploy the stack's commit again."""
    last = last_build(state, follow.id)
    if follow.settings is None or not follow.settings.images or last is None:
        return {}
    if not owned(state, SERVICE, follow.id):  # after `stack rm`
        return {}
    return tried_digests(state, last) if last.state in ("succeeded", "failed") else {}


def tried_digests(state: ClusterState, build: Build) -> dict[str, str]:
    """Return the digests of a stack's last build, unless a rollback or a failed commit holds the stack."""
    is_repeat = build.for_images or bool(build.head)
    if is_held(state, build) or (build.state == "failed" and not is_repeat):
        return {}
    return build.digests


def log_of(build: Build) -> str:
    """Return the build's output."""
    return zlib.decompress(build.log).decode() if build.log else ""


def earlier_wait(build: Build, log: bytes) -> str:
    """Return the reason for which the build's last attempt stopped, or "".

    The reason is kept until this attempt's `log` has more lines than the last one's, which shows that it got
    further.
    """
    if not build.reason or zlib.decompress(log).count(b"\n") > log_of(build).count("\n"):
        return ""
    return build.reason


def reason_of(state: ClusterState, build: Build) -> str:
    """Return why the build has failed, or what it or its release waits for."""
    release = state.releases.get(build.release_id)
    if release is not None and release.state == "running":
        return waits.unfinished(state.at, state, release)
    return build.reason


def outcome(state: ClusterState, follow: Follow) -> str:
    """Return the state of a followed stack in a word or two."""
    last = last_build(state, follow.id)
    if follow.removing:
        return "removing"
    if is_stopped(state, follow):
        return "stopped"
    if origin_of(state, follow).error:
        return "unreachable"
    if last is None or follow.redeploy or (last.state == "building" and last.reason):
        return "waiting"
    return "rolled back" if last.state == "succeeded" and is_held(state, last) else last.state


def describe(build: Build) -> str:
    """Name a build's commit with its author and subject."""
    return f"commit {build.commit[:7]}" + (f" by {build.author} ({build.subject})" if build.author else "")


def summary(state: ClusterState, follow: Follow) -> str:
    """Return what a stack follows, what became of the newest commit, and why polls fail."""
    origin = origin_of(state, follow)
    if is_stopped(state, follow):
        return f"This preview is stopped until 'swarmpy stack follow {origin.id}'."
    if origin.repository is None or not origin.branch:
        return "This preview is being removed."
    tag = f" (tag {follow.tag})" if follow.tag else ""
    parts = [f"Follows {follow.branch}{tag} of {origin.repository.url}."]
    if last := last_build(state, follow.id):
        held = ", and a rollback holds until the next commit" if is_held(state, last) else ""
        if last.head not in ("", last.commit):
            held = f", and the newer commit {last.head[:7]} is not deployed"
        result = ": ".join(filter(None, (last.state, reason_of(state, last).partition("\n")[0])))
        parts.append(f"Build {last.number} of {describe(last)}: {result}{held}.")
    if origin.error:
        parts.append(f"The last poll failed: {origin.error}.")
    if follow.registry_error:
        parts.append(f"Cannot check for a new image of {follow.registry_error}.")
    parts += (f"No preview of {branch}: {why}." for branch, why in follow.skipped.items())
    return " ".join(parts)


def omissions(state: ClusterState, follow: Follow) -> Iterator[str]:
    """Yield the warnings for the list of builds: why a build is missing, or why the last is not running."""
    if error := origin_of(state, follow).error:
        yield f"new commits are not deployed, because the repository cannot be read: {error}"
    if follow.registry_error:
        yield f"cannot check for a new image of {follow.registry_error}"
    if rollback_holds(state, follow):
        yield f"a rollback holds until the next commit, or until 'swarmpy stack follow {follow.id}'"
    yield from (f"branch {branch} has no preview: {why}" for branch, why in follow.skipped.items())


def follow_notes(_now: int, state: ClusterState, service: Service) -> list[str]:
    """Return the lines of `swarmpy explain` for a service of a followed stack."""
    follow = state.follows.get(history.stack_of(service))
    return [summary(state, follow)] if follow and follow.branch else []


def follow_problems(facts: Facts) -> Iterator[Problem]:
    """Yield the repositories that cannot be read, and the newest commits that wait or have failed."""
    for follow in facts.state.follows.rows.values():
        last = None if follow.removing else last_build(facts.state, follow.id)
        waiting = last.reason if last and last.state == "building" else ""
        link = f"stacks/{quote(follow.id, safe='')}"
        if follow.error or waiting:
            yield Problem(
                kind="repository",
                subject=follow.id,
                name=f"stack {follow.id}",
                severity="warning",
                label="Repository unreachable" if follow.error else "Build waiting",
                detail=follow.error or waiting,
                fix="the stack keeps running, and is updated once the cause is gone",
                link=link,
                stack=follow.id,
                delay=10 * MINUTE,
            )
        if follow.registry_error:
            yield Problem(
                kind="registry",
                subject=follow.id,
                name=f"stack {follow.id}",
                severity="warning",
                label="New images are not deployed",
                detail=f"cannot look up {follow.registry_error}",
                fix=f"remove the cause, or run 'swarmpy stack follow --images=false {follow.id}'",
                link=link,
                stack=follow.id,
                delay=10 * MINUTE,
            )
        has_failed = last is not None and last.state == "failed"
        if has_failed and follow.settings and not owned(facts.state, SERVICE, follow.id):
            yield Problem(
                kind="undeployed",
                subject=follow.id,
                name=f"stack {follow.id}",
                severity="warning",
                label="Not deployed",
                detail="it has no services, and its newest commit has failed",
                fix=f"see 'swarmpy stack build-log {follow.id}', or run 'swarmpy stack unfollow {follow.id}'",
                link=link,
                stack=follow.id,
                delay=60 * MINUTE,  # the failure itself is notified at once
            )
        if last and has_failed and not last.release:  # a failed release is a problem itself
            yield Problem(
                kind="commit",
                subject=last.id,
                name=f"stack {follow.id}",
                severity="warning",
                label=f"Commit {last.commit[:7]} failed",
                detail=_log_end(last),
                fix=f"see 'swarmpy stack build-log {follow.id}', then push a fix, or try again with "
                f"'swarmpy stack follow {follow.id}'",
                link=link,
                stack=follow.id,
                occurred_at=last.ended_at,
            )


def _log_end(build: Build) -> str:
    """Return the reason, and as much of the log's end as fits."""
    lines = log_of(build)[-MAX_DETAIL:].splitlines()
    if not lines:
        return build.reason[:MAX_DETAIL]
    reason = build.reason.partition("\n")[0][: MAX_DETAIL // 2]
    return f"{reason}; the log ends: {' | '.join(map(str.strip, lines))[len(reason) - MAX_DETAIL :]}"
