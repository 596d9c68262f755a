"""The services that keep their image's digest through a commit, although its tag may have moved."""

from collections.abc import Iterator

from swarmpy.features.git.plan.deployment import Json, Request, image_of, routed_services
from swarmpy.model import storage
from swarmpy.model.images import canonical_name, pinned_id, pushed_id, repository_of
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.plan.access.ownership import Owner
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.volumes import data
from swarmpy.state.cluster_state import ClusterState


def reasons(owner: Owner, specs: list[Json], request: Request, *, watched: bool) -> dict[str, str]:
    """Return by service why it keeps its digest. `watched` is `--images`.

    A rebuilt tag restarts a database, and may change the collations that its indexes depend on. The parts of
    one application must not run different versions: they have one tag, or one variable for their tags.
    """
    images = {spec["Name"]: canonical_name(image_of(spec)) for spec in specs}
    routed = {images[name] for name in routed_services(owner, specs) & images.keys()}
    deployed = {service.name: service.requested for service in owner.own_services}
    always = {name for name in images if request.pull_policies.get(name) == "always"}
    moving = always | {name for name, image in images.items() if watched or image in routed}
    unchanged = [
        spec["Name"]
        for spec in specs
        if spec["Name"] in deployed.keys() - always and _runs_same_tag(deployed[spec["Name"]], image_of(spec))
    ]
    found = {}
    for name in unchanged:
        own = list(_data_of(owner.state, deployed[name]))
        is_only_writer = not all(_is_shared(owner.state, task, item) for task, item in own)
        if policy := request.pull_policies.get(name):
            found[name] = f"its pull_policy is {policy}"
        elif name in moving:
            continue
        elif own and storage.is_database(repository_of(images[name])):
            found[name] = "it is a database"
        elif is_only_writer and moving.isdisjoint(_with_same_variable(request, name)):
            found[name] = "it is the only writer of a volume"
    for name in list(found):
        same_tag = {other for other, image in images.items() if image == images[name]} - moving
        for other in (same_tag | _with_same_variable(request, name)).intersection(unchanged):
            found.setdefault(other, f"it must run the same version as {name}")
    return found


def _with_same_variable(request: Request, service: str) -> set[str]:
    variable = request.tag_variables.get(service)
    return {name for name, other in request.tag_variables.items() if other == variable}


def _runs_same_tag(service: Service, reference: str) -> bool:
    container = service.view.task_template.container
    name = canonical_name(reference)
    if "@" in reference or pushed_id(container):
        return False
    return bool(pinned_id(container.image)) and canonical_name(container.image) == name


def _data_of(state: ClusterState, service: Service) -> Iterator[tuple[Task, data.Storage]]:
    """Yield the data of the service's next and current tasks that no other replica writes to."""
    if service.view.is_job:
        return
    is_global = service.view.mode.api_name == "global"
    live = (task for task in state.tasks_of(service.id) if task.desired <= TaskState.RUNNING)
    for task in (new_task(state.at, state, service, 1, origin="volume"), *live):
        for item in data.classify(state, task, service):
            if item.holds_data and (item.is_only_writer or is_global):
                yield task, item


def _is_shared(state: ClusterState, task: Task, item: data.Storage) -> bool:
    """Return whether another service writes there. Jobs, such as backups, do not count."""
    return any(writes and not other.view.is_job for other, writes in data.other_users(state, task, item))
