"""What figures and events are about, and which of those a user's reference selects."""

from collections.abc import Iterable
from contextlib import suppress

from swarmpy.features.routes.plan.lookup import route_for
from swarmpy.model.errors import NotFound
from swarmpy.model.objects import Node, Service, Task
from swarmpy.model.streams.records import Subject
from swarmpy.plan.lookup import references
from swarmpy.plan.releases.history import stack_of
from swarmpy.state.cluster_state import ClusterState


def of_service(service: Service) -> Subject:
    """Return the subject that stands for a service."""
    return Subject("service", service.id, service.name, stack_of(service))


def of_stack(name: str) -> Subject:
    """Return the subject that stands for a stack."""
    return Subject("stack", name, name, name)


def of_node(node: Node) -> Subject:
    """Return the subject that stands for a node."""
    return Subject("node", node.id, node.hostname)


def is_url(reference: str) -> bool:
    """Return whether a reference could be a URL. A catch-all route must not match a mistyped name."""
    return "." in reference or "/" in reference


def resolve(state: ClusterState, reference: str, recorded: Iterable[Subject]) -> Subject:
    """Return the service, stack or node that a name, ID or URL refers to. Raises ClusterError.

    Names come before ID prefixes, and `recorded` has the subjects that may since have been removed.
    """
    known = [*map(of_service, state.services), *map(of_node, state.nodes), *recorded]
    known += [of_stack(subject.stack) for subject in known if subject.stack]
    for scope in ("service", "stack", "node"):
        for subject in known:
            if subject.scope == scope and reference in (subject.id, subject.name):
                return subject
    with suppress(NotFound):
        found = references.find_any(state, reference)
        if isinstance(found, Node):
            return of_node(found)
        if isinstance(found, Task):
            found = references.service(state, found.source_id)
        return of_service(found)
    if is_url(reference) and (route := route_for(state, reference)):
        return of_service(route.service)
    raise NotFound(f"no service, stack, node or route matches {reference!r}, now or in that time")


def includes(selected: Subject, subject: Subject) -> bool:
    """Return whether `subject` is the selected one or a part of it.

    Services are compared by name, so that one that was removed and created again keeps its past.
    """
    if selected.scope == "stack":
        return subject.stack == selected.name
    return (subject.scope, subject.name) == (selected.scope, selected.name)
