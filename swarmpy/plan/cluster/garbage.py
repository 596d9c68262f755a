"""Garbage collection of old secret and config revisions and of removed networks.

Each is deleted once no task, service spec, previous spec or release references it.
"""

from collections.abc import Iterator

from swarmpy.model.kinds import CONFIG, NAME_INDEX, SECRET, Reference, template_references
from swarmpy.model.lifecycle import TERMINAL
from swarmpy.model.specs import service_view, template_view
from swarmpy.plan.releases import history
from swarmpy.plan.types import Plan
from swarmpy.state.changes import Delete
from swarmpy.state.cluster_state import ClusterState


def plan(_now: int, state: ClusterState) -> Plan:
    """Delete unreferenced revisions and removed networks."""
    networks = sorted(
        key
        for key, network in state.networks.rows.items()
        if network.view.removed
        and all(task.status.state in TERMINAL for task in (state.task_map_in(key) or {}).values())
    )
    unused = [*(("network", key) for key in networks), *sorted(_unused_revisions(state))]
    return Plan(tuple(Delete(kind, key, "no longer referenced") for kind, key in unused))


def _unused_revisions(state: ClusterState) -> set[Reference]:
    unused = {item for item in _superseded(state) if not history.keeps_file(state, item[1])}
    for service in state.services.rows.values():
        if not unused:
            return unused
        for spec in (service.spec, service.previous_spec, service.requested.spec):
            unused.difference_update(template_references(service_view(spec).task_template))
    if unused:
        templates = {task.template for task in state.tasks.rows.values() if task.status.state not in TERMINAL}
        unused.difference_update(
            reference for text in templates for reference in template_references(template_view(text))
        )
    return unused


def _superseded(state: ClusterState) -> Iterator[Reference]:
    for kind in (SECRET, CONFIG):
        for revisions in state.indexes[kind.name, NAME_INDEX].values():
            if len(revisions) > 1:
                oldest_first = sorted(revisions.values(), key=lambda item: item.revision)
                yield from ((kind.name, item.id) for item in oldest_first[:-1])
