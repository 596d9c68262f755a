"""Queries on the release history."""

from collections.abc import Iterator, Mapping
from contextlib import suppress

from swarmpy.model.audit import Caller
from swarmpy.model.errors import InvalidArgument, NotFound
from swarmpy.model.kinds import REGISTRY
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.labels import releases as label
from swarmpy.model.objects import Release, ReleaseSpec, Service
from swarmpy.model.objects.releases import STANDALONE
from swarmpy.model.specs import SECOND
from swarmpy.state.changes import Delete
from swarmpy.state.cluster_state import ClusterState

GROUPING_WINDOW, UNKNOWN_PROCESS_WINDOW = 30 * SECOND, 5 * SECOND
"""One process's changes to different services form one release if they follow each other this closely.

`docker stack deploy` sends a request for each service. The shorter window applies if the process is unknown,
as one in another PID namespace is.
"""


def stack_of(service: Service) -> str:
    """Return the name of the service's stack, or "". A temporary service is in no release."""
    view = service.requested.view
    return "" if view.is_temporary else view.labels.get(NAMESPACE_LABEL, "")


def history_of(service: Service) -> str:
    """Return the `Release.stack` of a service's releases. Outside a stack, only its restores are releases."""
    return stack_of(service) or STANDALONE + service.name


def service_names(state: ClusterState, stack: str) -> set[str]:
    """Return the names of a stack's services."""
    return {service.name for service in state.services if stack_of(service) == stack}


def releases_of(state: ClusterState, stack: str) -> list[Release]:
    """Return a stack's releases, oldest first."""
    return sorted(state.indexes["release", "stack"].get(stack, {}).values(), key=lambda item: item.number)


def latest(state: ClusterState, stack: str) -> Release | None:
    """Return a stack's current release."""
    return next(reversed(releases_of(state, stack)), None)


def predecessor(state: ClusterState, release: Release) -> Release | None:
    """Return the last release before this one whose specs are on record."""
    earlier = (item for item in reversed(releases_of(state, release.stack)) if item.number < release.number)
    return next((item for item in earlier if item.specs), None)


def last_return(state: ClusterState, stack: str) -> Release | None:
    """Return the stack's last release that has returned data to a snapshot."""
    returns = (item for item in reversed(releases_of(state, stack)) if item.data and item.data.snapshot)
    return next((item for item in returns if item.has_replaced_data), None)


def baseline(state: ClusterState, release: Release) -> Release | None:
    """Return the last deployment or rollback up to this release."""
    earlier = (one for one in reversed(releases_of(state, release.stack)) if one.number <= release.number)
    return next((one for one in earlier if one.specs and one.source in ("deploy", "rollback")), None)


def first_number(state: ClusterState, stack: str) -> int:
    """Return the number of a stack's first release.

    If a stack of that name was removed, the numbers continue from its last release.
    """
    return (state.cluster.last_releases.get(stack, 0) if state.cluster else 0) + 1


def author_of(state: ClusterState, caller: Caller | None) -> str:
    """Return the name of a cluster's user, USER@NODE for a local one, or "" if the caller is unknown."""
    if caller is not None and caller.user_id:
        return caller.user
    if caller is None or caller.uid is None:
        return ""
    task = state.tasks.get(caller.task)
    node = state.nodes.get(caller.node)
    user = f"service {task.service_name}" if task else caller.login or caller.user or f"uid {caller.uid}"
    return f"{user}@{node.hostname}" if node else user


def process_of(caller: Caller | None) -> str:
    """Return the value of `Release.process` for a caller's requests."""
    if caller and caller.user_id:
        return f"{caller.user_id}/{caller.address}"
    return f"{caller.node}/{caller.uid}/{caller.pid}" if caller else ""


def joined(
    now: int, state: ClusterState, stack: str, names: set[str], caller: Caller | None
) -> Release | None:
    """Return the stack's current release, if the caller's change to these services is a part of it."""
    last = latest(state, stack)
    window = GROUPING_WINDOW if caller and caller.pid else UNKNOWN_PROCESS_WINDOW
    if last is None or caller is None or now - last.applied_at > window:
        return None
    return last if last.process == process_of(caller) and names.isdisjoint(last.changed) else None


def running(state: ClusterState) -> list[Release]:
    """Return the releases that have not ended, sorted by ID. A stack has at most one."""
    return sorted(state.indexes["release", "running"].get("", {}).values(), key=lambda item: item.id)


def judged(state: ClusterState) -> list[str]:
    """Return the IDs of the releases whose routes are being judged, sorted."""
    return sorted(state.indexes["release", "judged"].get("", {}))


def numbered(state: ClusterState, stack: str, number: int) -> Release:
    """Return a release by its number. Raises NotFound."""
    for release in releases_of(state, stack):
        if release.number == number:
            return release
    raise NotFound(f"stack {stack} has no release {number}: see 'swarmpy stack history {stack}'")


def specs_of(state: ClusterState, release: Release, kind: str = "service") -> dict[str, ReleaseSpec]:
    """Return the specs of a release's services or networks, by name."""
    kept = (state.release_specs[key] for key in release.specs)
    return {spec.name: spec for spec in kept if spec.kind == kind}


def versions_of(state: ClusterState, stack: str, service: str) -> list[tuple[Release, ReleaseSpec]]:
    """Return each release of the stack that has the service, oldest first, with the service's spec."""
    kept = state.indexes["release-spec", "object"].get(f"service/{service}", {}).values()
    return [(item, spec) for item in releases_of(state, stack) for spec in kept if spec.id in item.specs]


def last_successful(state: ClusterState, stack: str, before: int) -> Release | None:
    """Return the last release before the number `before` that worked and has services to return to."""
    earlier = (item for item in reversed(releases_of(state, stack)) if item.number < before)
    good = (item for item in earlier if item.state == "succeeded" and not item.site_failure)
    return next((item for item in good if specs_of(state, item)), None)


def last_deployment(state: ClusterState, stack: str) -> Release | None:
    """Return the stack's last release that `stack deploy` made."""
    return next((item for item in reversed(releases_of(state, stack)) if item.source == "deploy"), None)


def is_pushed(state: ClusterState, release: Release) -> bool:
    """Return whether a commit of the followed branch made the release."""
    follow = state.follows.get(release.stack)
    is_own = follow is not None and bool(follow.user_id) and release.user_id == follow.user_id
    return is_own and release.source == "deploy"


def lineage(state: ClusterState, stack: str, *, past_deployments: bool = False) -> Iterator[Release]:
    """Yield the releases that the stack's specs result from, newest first, back to a deployment.

    Releases that a rollback has undone are left out. The sequence ends early at a rollback whose target has
    expired.
    """
    restored = 0
    for item in reversed(releases_of(state, stack)):
        if restored in (0, item.number):
            yield item
            restored = item.restores
            if item.source == "deploy" and not past_deployments:
                return


def variables_in_use(state: ClusterState, stack: str) -> tuple[str, ...] | None:
    """Return the variables of the deployment that the stack's specs go back to, or None if unknown."""
    return next((item.variables for item in lineage(state, stack) if item.source == "deploy"), None)


def keeps_file(state: ClusterState, file_id: str) -> bool:
    """Return whether a release uses this revision of a secret or config."""
    return file_id in state.indexes["release-spec", "file"]


def last_using(state: ClusterState, kind: str, name: str) -> int:
    """Return the number of the last release that uses a secret or config, or 0."""
    index = state.indexes["release-spec", "file"]
    revisions = state.revisions(REGISTRY[kind], name)
    specs = [spec for revision in revisions for spec in index.get(revision.id, {}).values()]
    users = (item for spec in specs for item in releases_of(state, spec.stack) if spec.id in spec_ids(item))
    return max((item.number for item in users), default=0)


def check_limit(labels: Mapping[str, str]) -> bool:
    """Return whether a cluster spec's labels set the history limit. Raises InvalidArgument."""
    try:
        return label.LABEL in labels and label.parse_limit(labels[label.LABEL]) > 0
    except ValueError as error:
        raise InvalidArgument(str(error)) from None


def limit(state: ClusterState) -> int:
    """Return the number of releases that a stack keeps."""
    with suppress(ValueError):  # an older leader stores any value
        return label.parse_limit(state.cluster.view.labels.get(label.LABEL, "") if state.cluster else "")
    return label.DEFAULT_LIMIT


def spec_ids(release: Release) -> tuple[str, ...]:
    """Return the IDs of all `ReleaseSpec` objects that a release keeps."""
    return (*release.specs, *filter(None, release.held.values()))


def drop(state: ClusterState, stack: str, dropped: list[Release], unused: set[str]) -> Iterator[Delete]:
    """Delete the `dropped` releases, and each spec of theirs or in `unused` that no remaining release
    needs.
    """
    gone = {item.id for item in dropped}
    needed = {key for item in releases_of(state, stack) if item.id not in gone for key in spec_ids(item)}
    yield from (Delete("release", key, "release expired") for key in sorted(gone))
    for key in sorted(unused.union(*map(spec_ids, dropped)) - needed):
        yield Delete("release-spec", key, "release expired")
