"""Warns of later releases that restored data may not match, such as those with a new schema or password."""

from collections.abc import Collection, Iterator

from swarmpy.model.objects import Release, ReleaseSpec
from swarmpy.model.specs import ServiceSpec, service_view
from swarmpy.plan.releases import data, history, specs
from swarmpy.state.cluster_state import ClusterState


def changes_since(state: ClusterState, services: Collection[str], time: int) -> Iterator[str]:
    """Yield a warning for each release after `time` that the services' data of that time may not match."""
    found = filter(None, map(state.service_named, services))
    for stack in sorted(set(filter(None, map(history.stack_of, found)))):
        for release in (item for item in history.releases_of(state, stack) if item.created_at > time):
            if deeds := " and ".join(_deeds(state, release, services)):
                yield f"release {release.number} of stack {stack} is newer than this data, and {deeds}"


def _deeds(state: ClusterState, release: Release, services: Collection[str]) -> Iterator[str]:
    for old, new in data.changes(state, release):
        if data.is_unscheduled_job(_view(new)):
            yield f"ran job {new.name}"
        elif old is not None and new.name in services and (names := _lasting_changes(state, release, new)):
            yield f"changed {', '.join(sorted(names))} of service {new.name}"


def _lasting_changes(state: ClusterState, release: Release, new: ReleaseSpec) -> set[str]:
    """Return the variables and secrets that the release changed, and that still have the release's values.

    If the service failed in the preceding release, it may have rolled itself back. A name then counts only if
    it also differs from the version before that failure.
    """
    names = None
    for earlier, spec in reversed(history.versions_of(state, release.stack, new.name)):
        if earlier.number < release.number:
            differing = _differing(_view(spec), _view(new))
            names = differing if names is None else names & differing
            if new.name not in earlier.failed:
                break
    service = state.service_named(new.name)
    return (names or set()) - (_differing(_view(new), service.view) if service else set())


def _differing(one: ServiceSpec, other: ServiceSpec) -> set[str]:
    before, after = one.task_template.container, other.task_template.container
    names = {item.partition("=")[0] for item in set(before.env) ^ set(after.env)}
    return names | {item.name for item in set(before.files) ^ set(after.files) if item.kind == "secret"}


def _view(spec: ReleaseSpec) -> ServiceSpec:
    return service_view(specs.text_of(spec))
