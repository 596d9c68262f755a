"""Problems with data that is in no named volume, has a second writer, or cannot be moved."""

from collections.abc import Iterator
from dataclasses import replace

from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.storage import noun_of
from swarmpy.plan.diagnostics.drain_progress import MAX_MOVE_RETRIES
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.problem_types import EVENT_LIFETIME, Facts, Problem
from swarmpy.plan.problems.risks import of_service
from swarmpy.plan.volume_lifecycle import unmounted
from swarmpy.plan.volumes import copies, foreign, scratch
from swarmpy.plan.volumes.kept import kept_volumes
from swarmpy.plan.volumes.mounts import node_name


def left_volume_problems(facts: Facts) -> Iterator[Problem]:
    """Yield a problem for each kept image volume that its service has recently started without."""
    for volume in kept_volumes(facts.state.volumes):
        if volume.kept_for is None or volume.users or not volume.left_by or volume.moved_to:
            continue
        service = facts.state.service_named(volume.kept_for.service)
        if service is None or volume.dismissed or facts.now - volume.updated_at > EVENT_LIFETIME:
            continue
        if scratch.is_scratch_path(facts.state, service.name, volume.kept_for.path):
            continue
        yield Problem(
            kind="volume-left",
            subject=f"{volume.id}/{volume.used_until}",
            name=service.name,
            severity="warning",
            label="Started without its data",
            detail=f"its data in {volume.kept_for.path}, for which only its image declares a volume, stayed "
            f"on node {volume.node_name}",
            fix=f"once that node is up, go back with 'swarmpy volume use --node {volume.node_name} "
            f"{volume.name}'",
            link="volumes",
            stack=service.view.labels.get(NAMESPACE_LABEL, ""),
            occurred_at=volume.updated_at,
        )


def renamed_copies(facts: Facts) -> Iterator[Problem]:
    """Yield a note for each old copy that is kept under another name. Nothing else ever removes it."""
    for name, volume in copies.renamed(facts.state):
        if volume.node_id in facts.state.nodes:
            command = copies.removal_command(volume.name, volume.node_name)
            yield Problem(
                kind="volume-old",
                subject=volume.id,
                name=f"volume {volume.name}",
                severity="note",
                label="Old copy kept",
                detail=f"it is the old copy of {name} on node {volume.node_name}, and is in no snapshot",
                fix=f"once you no longer need it, run '{command}'",
                link="volumes",
            )


def failing_moves(facts: Facts) -> Iterator[Problem]:
    """Yield a problem for each service whose volumes the leader has repeatedly failed to move."""
    state = facts.state
    found: dict[str, Problem] = {}
    for volume in sorted(state.moving_volumes(), key=lambda one: one.name):
        if volume.move is None or len(volume.move.failed_on) < MAX_MOVE_RETRIES:
            continue
        detail = (
            f"volume {volume.name} cannot leave node {node_name(state, volume.node_id)}: {volume.move.error}"
        )
        fix = "remove that cause, and it moves within 5 minutes; or undo the drain or the constraint"
        for service in filter(None, (state.service_named(user.service) for user in volume.users)):
            found.setdefault(service.id, of_service("volume-move", service, "Volume not moved", detail, fix))
    yield from found.values()


def foreign_writers(facts: Facts) -> Iterator[Problem]:
    """Yield a problem for each service whose task writes to the same data as a container that is not
    a task.
    """
    state = facts.state
    if not any(node.description.foreign_writers for node in state.nodes.rows.values()):
        return
    for service in (one for one in state.services if one.view.task_template.container.mounts):
        running = (task for task in state.tasks_of(service.id) if task.status.state is TaskState.RUNNING)
        found = (one for task in running for one in foreign.conflicts_of(state, service, task))
        if one := next((one for one in found if is_reachable(one.node)), None):
            detail = f"it writes to {noun_of(one.source)} {one.source}, which {one.text}"
            yield of_service("volume-writer", service, "Second writer", detail, one.remedy)


def unmounted_databases(facts: Facts) -> Iterator[Problem]:
    """Yield a note for each service that keeps a database in its container.

    It is only a note, because the database may be a cache.
    """
    for service in facts.state.services:
        for detail, fix in unmounted.findings(facts.state, service):
            problem = of_service("volume-none", service, "Data outside a volume", detail, fix)
            yield replace(problem, severity="note")
