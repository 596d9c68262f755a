"""Decides which services keep their image's digest when a commit is deployed.

These are the services that keep it in any deployment, and a few more that `reasons` describes.
"""

from swarmpy.features.git.plan.deployment import Json, Request, image_of, routed_services
from swarmpy.features.stacks.plan.deploy import OptionalKeys
from swarmpy.features.stacks.plan.kept_images import data_of, last_image, reason
from swarmpy.model.images import canonical_name
from swarmpy.model.objects import Task
from swarmpy.model.specs import compact_json, service_view
from swarmpy.plan.access.ownership import Owner
from swarmpy.plan.volumes import data
from swarmpy.state.cluster_state import ClusterState


def reasons(owner: Owner, specs: list[Json], request: Request, *, watched: bool) -> dict[str, str]:
    """Return, for each service that keeps its image's digest, the reason. `watched` is `--images`.

    A commit is seldom meant to upgrade an image that it does not build, so the only writer of a volume keeps
    its digest too. The parts of one application must not run different versions. So a service also keeps its
    digest if it has the same tag as a service that does, or takes its tag from the same variable.
    """
    policies = {name: keys.pull_policy for name, keys in request.optional.items()}
    images = {spec["Name"]: canonical_name(image_of(spec)) for spec in specs}
    routed = {images[name] for name in routed_services(owner, specs) & images.keys()}
    deployed = {service.name: service.requested for service in owner.own_services}
    always = {name for name in images if policies.get(name) == "always"}
    moving = always | {name for name, image in images.items() if watched or image in routed}
    unchanged = {
        spec["Name"]: spec
        for spec in specs
        if spec["Name"] not in always
        and last_image(owner.state, spec["Name"], deployed.get(spec["Name"]), image_of(spec))
    }
    found = {}
    for name, spec in unchanged.items():
        if name in moving and not policies.get(name):
            continue
        old = deployed.get(name)
        own = data_of(owner.state, old) if old else ()
        is_only_writer = not all(_is_shared(owner.state, task, item) for task, item in own)
        keys = request.optional.get(name, OptionalKeys())
        if why := reason(owner.state, old, service_view(compact_json(spec)), keys):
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
