"""The services that keep their image's digest through a deployment, although its tag may have moved.

A new image restarts a database. It may also change the collations that the database's indexes depend on, or
be a major version that cannot read its data.
"""

import dataclasses
from collections.abc import Iterator

from swarmpy.features.stacks.plan.deploy.model import OptionalKeys, Remarks, Stack
from swarmpy.model import storage
from swarmpy.model.images import canonical_name, pinned_id, pushed_id, repository_of
from swarmpy.model.kinds import SERVICE
from swarmpy.model.labels import BUILT_LABEL
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.model.specs import ServiceSpec, compact_json, parse_spec, service_view
from swarmpy.plan import images
from swarmpy.plan.lookup.stacks import owned
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.volumes import data, last_images
from swarmpy.state.cluster_state import ClusterState

_IMAGE_LABEL = "com.docker.stack.image"


def last_image(state: ClusterState, name: str, old: Service | None, reference: str) -> str:
    """Return the service's last image, if it has a registry's digest for the tag `reference`, or else "".

    `old` is None if the service does not exist. Its data may remain from an earlier deployment, and the image
    that last ran on that data is then used.
    """
    if "@" in reference or (old and pushed_id(old.view.task_template.container)):
        return ""
    image = old.view.task_template.container.image if old else last_images.find(state, name)
    return image if pinned_id(image) and canonical_name(image) == canonical_name(reference) else ""


def reason(state: ClusterState, old: Service | None, spec: ServiceSpec, keys: OptionalKeys) -> str:
    """Return why a service that is to get `spec` keeps its `last_image`, or ""."""
    if keys.pull_policy:
        return "" if keys.pull_policy == "always" else f"its pull_policy is {keys.pull_policy}"
    is_database = _is_database(state, old.view if old else spec, keys)
    return "it is a database" if is_database and (old is None or any(data_of(state, old))) else ""


def _is_database(state: ClusterState, spec: ServiceSpec, keys: OptionalKeys) -> bool:
    """Return whether the service is a database, by its image's name or by where it writes its data.

    A site may have such a mount too, and so may a database's sidecar. A service with routes therefore does
    not count, and neither does a mount that is inherited, or shared with a known database image.
    """
    if _has_database_image(spec):
        return True
    if spec.routes:
        return False
    own = (
        mount for mount in spec.task_template.container.mounts if mount.target not in keys.inherited_mounts
    )
    sources = {
        mount.source for mount in own if storage.is_data_directory(mount.target) and not mount.read_only
    }
    if not sources:
        return False
    databases = (service.view for service in state.services if _has_database_image(service.view))
    taken = {mount.source for view in databases for mount in view.task_template.container.mounts}
    return bool(sources - (taken - {""}))


def _has_database_image(spec: ServiceSpec) -> bool:
    return storage.needs_own_copies(repository_of(spec.task_template.container.image), ())


def data_of(state: ClusterState, service: Service) -> Iterator[tuple[Task, data.Storage]]:
    """Yield the data of the service's next and current tasks that no other replica writes to."""
    if service.view.is_job:
        return
    is_global = service.view.mode.api_name == "global"
    live = (task for task in state.tasks_of(service.id) if task.desired <= TaskState.RUNNING)
    for task in (new_task(state.at, state, service, 1, origin="volume"), *live):
        for item in data.classify(state, task, service):
            if item.holds_data and (item.is_only_writer or is_global):
                yield task, item


def note(why: str, name: str, remedy: str) -> str:
    """Return the note for a service that keeps its digest although the tag `name` now has another digest."""
    return f"keeps its image, because {why}. {name} now has a newer one; to take it, {remedy}"


def applied(state: ClusterState, stack: Stack) -> Stack:
    """Return the stack with the earlier digest in each service that keeps its image.

    The client of `stack deploy` has already resolved each tag to its newest digest.
    """
    deployed = {service.name: service.requested for service in owned(state, SERVICE, stack.name)}
    services = []
    remarks = dict(stack.remarks)
    kept = set()
    for text, auth in stack.services:
        spec = service_view(text)
        old = deployed.get(spec.name)
        keys = stack.optional.get(spec.name, OptionalKeys())
        tag = _pulled_tag(state, spec)
        image = tag and last_image(state, spec.name, old, tag)
        if not image or not (why := reason(state, old, spec, keys)):
            services.append((text, auth))
            continue
        services.append((_with_image(text, image, old), auth))
        kept.add(spec.name)
        newest = spec.task_template.container.image
        if pinned_id(newest) not in ("", pinned_id(image)):
            remedy = f"run 'swarmpy service update --image {newest} {spec.name}'"
            notes = [f"it {note(why, canonical_name(newest), remedy)}"]
            remarks[spec.name] = remarks.get(spec.name, Remarks()).extended(notes=notes)
    return dataclasses.replace(stack, services=tuple(services), remarks=remarks, kept_images=frozenset(kept))


def _pulled_tag(state: ClusterState, spec: ServiceSpec) -> str:
    """Return the image as the file names it, or "" for a built or pushed image, which is always deployed."""
    image = spec.task_template.container.image
    in_file = spec.labels.get(_IMAGE_LABEL, image)
    if BUILT_LABEL in spec.labels or images.find(state, image):
        return ""
    return in_file if canonical_name(in_file) == canonical_name(image) else ""


def _with_image(text: str, image: str, old: Service | None) -> str:
    spec = parse_spec(text)
    template = spec["TaskTemplate"]
    template["ContainerSpec"]["Image"] = image
    if old and (platforms := parse_spec(old.spec)["TaskTemplate"].get("Placement", {}).get("Platforms")):
        template.setdefault("Placement", {})["Platforms"] = platforms
    else:
        template.get("Placement", {}).pop("Platforms", None)
    return compact_json(spec)
