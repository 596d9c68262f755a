"""Admission of a service's dependencies: cycles, and conditions that cannot be met."""

from collections.abc import Iterator

from swarmpy.model.errors import InvalidArgument
from swarmpy.model.labels import dependencies
from swarmpy.model.objects import Service
from swarmpy.model.specs import ServiceSpec
from swarmpy.plan.dependencies.conditions import conditions_of, describe, mismatch
from swarmpy.plan.lookup.namespaces import is_owner
from swarmpy.state.cluster_state import ClusterState


def check(state: ClusterState, old: Service | None, spec: ServiceSpec) -> None:
    """Reject new dependencies that form a cycle or can never be met. Raises InvalidArgument.

    Those that the service already has are not checked, so that it can always be scaled.
    """
    added = _added(old, spec)
    if cycle := _path_back(state, spec.name.lower(), list(added)):
        raise InvalidArgument(dependencies.cycle_message(cycle))
    for name, condition in added.items():
        other = state.service_named(name)
        if other is not None and (problem := mismatch(other.requested.view, condition)):
            raise InvalidArgument(f"cannot wait for {describe(other.name, condition)}: {problem}")


def dependency_warnings(state: ClusterState, old: Service | None, new: Service) -> Iterator[str]:
    """Warn of a new dependency that does not exist, or that must be healthy and may have no health check."""
    for name, condition in _added(old, new.view).items():
        if (other := state.service_named(name)) is None:
            # A deployment stores the owner of shared namespaces after the services that join them.
            if not is_owner(new, name):
                yield f"dependency {name} does not exist: {new.name} cannot start or be updated until it does"
        elif condition == dependencies.HEALTHY:
            health = other.requested.view.task_template.container.healthcheck
            if health is None or not health.test or health.test[0] == "NONE":
                unless = "" if health and health.test else "unless its image has one, "
                yield f"dependency {name} sets no health check: {unless}it counts as healthy once it runs"


def _added(old: Service | None, spec: ServiceSpec) -> dict[str, str]:
    before = conditions_of(old) if old else {}
    wanted = dependencies.from_labels(spec.labels)
    return {name: condition for name, condition in wanted.items() if before.get(name) != condition}


def _path_back(state: ClusterState, start: str, first: list[str]) -> list[str]:
    """Return the shortest chain of dependencies from `start`, through one of `first`, to `start`, or []."""
    paths = [[start, name] for name in first]
    seen = set(first)
    for path in paths:
        if path[-1] == start:
            return path
        other = state.service_named(path[-1])
        awaited = conditions_of(other) if other else ()
        following = [name for name in awaited if name not in seen]
        seen.update(following)
        paths += ([*path, name] for name in following)
    return []
