"""What a release ran in place of the updates that waited for their dependencies.

A release records the specs that it asked for. A rollback runs no job and waits for none, so restoring those
specs could start a version whose migration has failed.
"""

from msgspec.structs import replace

from swarmpy.features.stacks.plan.settings import stored
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.objects import Release
from swarmpy.plan.releases import history, specs
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState


def survey(state: ClusterState, latest: Release) -> tuple[dict[str, str], list[Put]]:
    """Return `Release.held` for a stack's latest release, and the changes that store its specs."""
    kept = history.specs_of(state, latest)
    found = {}
    changes = []
    for service in (one for one in state.held_services() if one.name in kept):
        if service.awaits_start:
            found[service.name] = ""
            continue
        spec = specs.of_service(state, replace(service, held=None))
        found[service.name] = spec.id
        if spec.id not in state.release_specs:
            changes.append(Put(spec, "release"))
    return found, changes


def as_it_ran(state: ClusterState, target: Release) -> tuple[ClusterState, Release, dict[str, str]]:
    """Return a state with the specs that a release really ran, the release with those specs, and notes.

    The notes are by service name. The returned release lacks the services that never started, and its `held`
    lists only those. Raises FailedPrecondition.
    """
    held = target.held
    if target == history.latest(state, target.stack):
        held, changes = survey(state, target)
        state = state.with_changes(changes)
    kept = history.specs_of(state, target)
    notes = {}
    for name in sorted(held.keys() & kept.keys()):
        key = held[name]
        if key != kept[name].id:
            releases = reversed(history.releases_of(state, target.stack))
            origin = next((one for one in releases if key in one.specs), target)
            target = with_spec(state, target, name, key, origin)
            outcome = "it gets the version that it ran then" if key else "it is left out"
            notes[name] = (
                f"service {name} waited for its dependencies in release {target.number}, so {outcome}"
            )
    if kept and not history.specs_of(state, target):
        raise FailedPrecondition(f"no service started in release {target.number}: choose another one")
    return state, replace(target, held={name: key for name, key in held.items() if not key}), notes


def with_spec(state: ClusterState, target: Release, name: str, key: str, origin: Release) -> Release:
    """Return `target` with the spec `key` for the service `name`, or without that service if `key` is empty.

    That spec includes the settings of the release `origin`, so the service's declared values come from there.
    """
    settings = stored.of_release(target)
    declared = {other: values for other, values in settings.declared.items() if other != name}
    ids = set(target.specs) - {history.specs_of(state, target)[name].id}
    if key:
        ids.add(key)
        if values := stored.of_release(origin).declared.get(name):
            declared[name] = values
    return replace(target, specs=tuple(sorted(ids)), settings=replace(settings, declared=declared))
