"""The services that keep their image's digest through a deployment, although its tag may have moved.

Another image restarts a database. It may change the collations that its indexes depend on, or be a major
version that cannot read its data.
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
from swarmpy.plan.volumes import data
from swarmpy.state.cluster_state import ClusterState

_IMAGE_LABEL = "com.docker.stack.image"


def runs_same_tag(service: Service, reference: str) -> bool:
    """Return whether the service has a digest that a registry gave for the tag that a file names."""
    container = service.view.task_template.container
    if "@" in reference or pushed_id(container):
        return False
    return bool(pinned_id(container.image)) and canonical_name(container.image) == canonical_name(reference)


def reason(state: ClusterState, service: Service, pull_policy: str) -> str:
    """Return why a service whose tag is unchanged keeps its digest, or ""."""
    if pull_policy:
        return "" if pull_policy == "always" else f"its pull_policy is {pull_policy}"
    is_database = storage.needs_own_copies(repository_of(service.view.task_template.container.image), ())
    return "it is a database" if is_database and any(data_of(state, service)) else ""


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
    """Return what to say of a service that keeps its digest while the tag `name` has another."""
    return f"keeps its image, because {why}. {name} now has a newer one; to take it, {remedy}"


def applied(state: ClusterState, stack: Stack) -> Stack:
    """Return the stack with the digests that stay. The client of `stack deploy` has resolved each tag."""
    deployed = {service.name: service.requested for service in owned(state, SERVICE, stack.name)}
    services = []
    remarks = dict(stack.remarks)
    kept = set()
    for text, auth in stack.services:
        spec = service_view(text)
        old = deployed.get(spec.name)
        policy = stack.optional.get(spec.name, OptionalKeys()).pull_policy
        if old is None or not _pulls_same_tag(state, old, spec) or not (why := reason(state, old, policy)):
            services.append((text, auth))
            continue
        services.append((_with_image_of(old, text), auth))
        kept.add(spec.name)
        newest = spec.task_template.container.image
        if pinned_id(newest) not in ("", pinned_id(old.view.task_template.container.image)):
            remedy = f"run 'swarmpy service update --image {newest} {spec.name}'"
            notes = [f"it {note(why, canonical_name(newest), remedy)}"]
            remarks[spec.name] = remarks.get(spec.name, Remarks()).extended(notes=notes)
    return dataclasses.replace(stack, services=tuple(services), remarks=remarks, kept_images=frozenset(kept))


def _pulls_same_tag(state: ClusterState, old: Service, spec: ServiceSpec) -> bool:
    """The label has the image as the file names it. One that is built or pushed always applies."""
    image = spec.task_template.container.image
    in_file = spec.labels.get(_IMAGE_LABEL, image)
    if BUILT_LABEL in spec.labels or images.find(state, image):
        return False
    return canonical_name(in_file) == canonical_name(image) and runs_same_tag(old, in_file)


def _with_image_of(old: Service, text: str) -> str:
    spec = parse_spec(text)
    template = spec["TaskTemplate"]
    template["ContainerSpec"]["Image"] = old.view.task_template.container.image
    if platforms := parse_spec(old.spec)["TaskTemplate"].get("Placement", {}).get("Platforms"):
        template.setdefault("Placement", {})["Platforms"] = platforms
    else:
        template.get("Placement", {}).pop("Platforms", None)
    return compact_json(spec)
