"""The services that keep their image's digest through a commit: those of any deployment, and a few more."""

from swarmpy.features.git.plan.deployment import Json, Request, image_of, routed_services
from swarmpy.features.stacks.plan.kept_images import data_of, reason, runs_same_tag
from swarmpy.model.images import canonical_name
from swarmpy.model.objects import Task
from swarmpy.plan.access.ownership import Owner
from swarmpy.plan.volumes import data
from swarmpy.state.cluster_state import ClusterState


def reasons(owner: Owner, specs: list[Json], request: Request, *, watched: bool) -> dict[str, str]:
    """Return by service why it keeps its digest. `watched` is `--images`.

    A commit is seldom meant to upgrade what it does not build, so the only writer of a volume stays too. The
    parts of one application must not run different versions: they have one tag, or one variable for theirs.
    """
    policies = {name: keys.pull_policy for name, keys in request.optional.items()}
    images = {spec["Name"]: canonical_name(image_of(spec)) for spec in specs}
    routed = {images[name] for name in routed_services(owner, specs) & images.keys()}
    deployed = {service.name: service.requested for service in owner.own_services}
    always = {name for name in images if policies.get(name) == "always"}
    moving = always | {name for name, image in images.items() if watched or image in routed}
    unchanged = [
        spec["Name"]
        for spec in specs
        if spec["Name"] in deployed.keys() - always and runs_same_tag(deployed[spec["Name"]], image_of(spec))
    ]
    found = {}
    for name in unchanged:
        if name in moving and not policies.get(name):
            continue
        own = data_of(owner.state, deployed[name])
        is_only_writer = not all(_is_shared(owner.state, task, item) for task, item in own)
        if why := reason(owner.state, deployed[name], policies.get(name, "")):
            found[name] = why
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


def _is_shared(state: ClusterState, task: Task, item: data.Storage) -> bool:
    """Return whether another service writes there. Jobs, such as backups, do not count."""
    return any(writes and not other.view.is_job for other, writes in data.other_users(state, task, item))
