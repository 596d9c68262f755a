"""When a deployment runs a job without a schedule again.

A job runs when its spec changes. A job whose completion a service awaits, such as a migration, also runs when
its input may have changed outside its spec: when the awaiting service gets new code, or when the job mounts a
node's folder.
"""

from contextlib import suppress

from swarmpy.features.stacks.plan.deploy.bind_placement import (
    Placement,
    bound_volumes,
    checked_mounts,
    is_node_constraint,
)
from swarmpy.features.stacks.plan.deploy.model import Difference, Stack
from swarmpy.features.stacks.plan.deploy.undone_jobs import is_undone
from swarmpy.model import storage
from swarmpy.model.errors import ClusterError
from swarmpy.model.labels import dependencies
from swarmpy.model.objects import Service
from swarmpy.model.specs import ServiceSpec, compact_json, parse_spec, service_view
from swarmpy.plan.admission import image_references
from swarmpy.plan.admission.service import normalise
from swarmpy.plan.dependencies.repeated_runs import is_running
from swarmpy.plan.levels import gate_is_open
from swarmpy.plan.orchestrator.progress import has_exhausted_restarts
from swarmpy.state.cluster_state import ClusterState

_CONSTRAINTS = "TaskTemplate.Placement.Constraints"


def due_steps(state: ClusterState, stack: Stack) -> dict[str, str]:
    """Return why awaited jobs run even if they are unchanged, by lower-case name.

    `state` is the state before the deployment. A service also waits for the jobs that its jobs wait for.
    """
    texts = {service_view(text).name.lower(): text for text, _ in stack.services}
    awaited = {name: _awaited_jobs(service_view(text)) for name, text in texts.items()}
    due = {}
    if stack.is_manual:
        for name in texts.keys() & {job for jobs in awaited.values() for job in jobs}:
            if folder := _node_folder(service_view(texts[name])):
                due[name] = f"it runs in each deployment, because it mounts {folder} from a node"
    for name, text in texts.items():
        if awaited[name] and _gets_new_image(state, text):
            event = "gets a new image" if state.service_named(name) else "is new"
            chain = list(awaited[name])
            for job in chain:
                chain += [other for other in awaited.get(job, ()) if other not in chain]
                due.setdefault(job, f"it runs again, because {service_view(text).name} {event}")
    # Until all nodes are upgraded, a new run cannot wait for a run in progress, and would stop it.
    if not gate_is_open(state):
        deployed = filter(None, map(state.service_named, due))
        running = {job.name.lower() for job in deployed if is_running(state, job)}
        return {name: why for name, why in due.items() if name not in running}
    return due


def _awaited_jobs(spec: ServiceSpec) -> list[str]:
    conditions = dependencies.from_labels(spec.labels)
    return [name for name, condition in conditions.items() if condition == dependencies.COMPLETED]


def _node_folder(spec: ServiceSpec) -> str:
    """Return a node's path that the job mounts, other than the system's own, or "".

    Files that are sent with the release are no longer mounts at this point, so changing them changes the
    job's spec.
    """
    mounts = (*checked_mounts(spec), *bound_volumes(spec.task_template.container))
    return next((mount.source for mount in mounts if not storage.is_system_path(mount.source)), "")


def _gets_new_image(state: ClusterState, text: str) -> bool:
    """Return whether the spec's service is new or gets another image.

    Renaming the same digest does not count.
    """
    spec = service_view(text)
    if (old := state.service_named(spec.name)) is None:
        return True
    before = old.requested.view.task_template.container.image
    with suppress(ClusterError):  # admission refuses the spec
        raw = normalise(parse_spec(text))
        image_references.pin(state, raw, before)
        spec = service_view(compact_json(raw))
    return spec.task_template.container.image.rpartition("@")[2] != before.rpartition("@")[2]


def reason_to_repeat(state: ClusterState, job: Service) -> str:
    """Return why the job's last run does not count, or ""."""
    if has_exhausted_restarts(state, job):
        return "the job has failed, and runs again"
    if is_undone(state, job):
        return "its work was rolled back with the data, so it runs again"
    return ""


def changes_work(changed: tuple[Difference, ...], placement: Placement | None) -> bool:
    """Return whether the differences are a reason to run the job.

    Changes to its service labels are not, and neither are the constraints that were added for its bind
    sources.
    """
    return not all(is_label(item) or _follows_sources(item, placement) for item in changed)


def is_label(difference: Difference) -> bool:
    """Return whether the difference is in a label of the service."""
    return difference.path.startswith("Labels[")


def _follows_sources(difference: Difference, placement: Placement | None) -> bool:
    if difference.path != _CONSTRAINTS or placement is None:
        return False
    return all(
        is_node_constraint(text) and text not in placement.own_constraints
        for text in {*difference.old} ^ {*difference.new}
    )
