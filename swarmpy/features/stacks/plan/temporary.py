"""What `swarmpy run` adds to a stack: its service, without replicas, and the dependencies that are missing.

They go through the ordinary deployment code, so their mounts, files and grants are decided as in a
deployment.
"""

from collections.abc import Collection
from dataclasses import replace
from typing import Any

from swarmpy.features.stacks.plan.copies import adapt
from swarmpy.features.stacks.plan.deploy import OptionalKeys, Stack, StackError
from swarmpy.features.stacks.plan.deploy.bind_placement import checked_mounts, may_hold_data
from swarmpy.features.stacks.plan.deploy.model import Bind
from swarmpy.features.stacks.plan.settings import stored
from swarmpy.model import images
from swarmpy.model.errors import AlreadyExists, NotFound
from swarmpy.model.kinds import SERVICE
from swarmpy.model.labels import NAMESPACE_LABEL, ROUTES_LABEL, TEMPORARY_LABEL, dependencies, volumes
from swarmpy.model.objects import Service
from swarmpy.model.specs import ServiceSpec, compact_json, file_view, network_view, parse_spec, service_view
from swarmpy.plan.constraints import node_matches
from swarmpy.plan.dependencies.conditions import mismatch
from swarmpy.plan.lookup.stacks import owned
from swarmpy.plan.nodes.status import is_usable
from swarmpy.state.cluster_state import ClusterState

_IMAGE_LABEL = "com.docker.stack.image"
_KEPT_LABELS = (
    NAMESPACE_LABEL,
    _IMAGE_LABEL,
    volumes.LABEL,
    "io.swarmpy.replicated-volumes",
    dependencies.OPTIONAL_LABEL,
)
"""The service labels that a run keeps. The others, such as routes and schedules, are only for replicas."""


def narrowed(
    state: ClusterState, stack: Stack, name: str, needed: Collection[str], local_node: str = ""
) -> Stack:
    """Return the stack reduced to what a run of the service `name` needs. Raises StackError.

    That is the service itself, as a temporary service, the `needed` services that are not deployed, and the
    networks and files that they use. No service has ports or routes, because only a deployment of the whole
    stack can tell which are safe to open. `local_node` is the ID of the manager that the client is connected
    to.
    """
    if (clone := state.clones.get(stack.name)) is not None:
        stack = adapt.adapt(state, clone, stack, stored.of(state, stack.name))
    if all(service_view(text).name != name for text, _ in stack.services):
        raise StackError("service", name, NotFound("the Compose file has no such service"))
    if is_deployed(state, name):
        raise StackError("service", name, AlreadyExists("it has been deployed: run the command again"))
    services = []
    for text, auth in stack.services:
        spec = parse_spec(text)
        if spec["Name"] == name:
            _make_temporary(state, spec)
            _constrain_like_users(state, stack, spec, local_node)
        elif spec["Name"] not in needed or is_deployed(state, spec["Name"]):
            continue
        spec.get("EndpointSpec", {}).pop("Ports", None)
        spec.get("Labels", {}).pop(ROUTES_LABEL, None)
        if other := with_same_image(state, stack.name, spec):
            _use_image(spec, other)
        services.append((compact_json(spec), auth or (other.requested.auth if other else "")))
    templates = [service_view(text).task_template for text, _ in services]
    networks = {one.target for template in templates for one in template.networks}
    files = {(one.kind, one.name) for template in templates for one in template.container.files}
    return replace(
        stack,
        services=tuple(services),
        networks=tuple(one for one in stack.networks if network_view(one).name in networks),
        files=tuple(one for one in stack.files if (one[0], file_view(one[1]).name) in files),
        optional={**stack.optional, name: _keys_for_run(stack.optional.get(name, OptionalKeys()), needed)},
        prune=False,
        prune_files=False,
        recreate=False,
        is_partial=True,
    )


def is_deployed(state: ClusterState, name: str) -> bool:
    """Return whether the service exists, and not only for a run."""
    service = state.service_named(name)
    return service is not None and not service.view.is_temporary


def _make_temporary(state: ClusterState, spec: dict[str, Any]) -> None:
    """Turn the spec into a temporary service without replicas.

    It keeps its dependencies' conditions, so that it is held until they are met, like any new service.
    """
    labels = {key: value for key, value in spec.get("Labels", {}).items() if key in _KEPT_LABELS}
    conditions = {}
    for name, condition in dependencies.from_labels(spec.get("Labels", {})).items():
        other = state.service_named(name)
        # Drop a condition that the deployed service cannot meet, such as completion if it is not a job.
        if other is None or not mismatch(other.requested.view, condition):
            conditions[name] = condition
    if conditions:
        labels[dependencies.LABEL] = dependencies.to_label(conditions)
    spec |= {"Labels": labels | {TEMPORARY_LABEL: "true"}, "Mode": {"Replicated": {"Replicas": 0}}}


def _constrain_like_users(state: ClusterState, stack: Stack, spec: dict[str, Any], local_node: str) -> None:
    """Constrain a run so that it creates its volumes on a node where the file's other services can use them.

    A service that writes to the project's folder will be pinned to the client's manager, so the run goes
    there too.
    """
    own = service_view(compact_json(spec))
    names = _volume_names(own)
    if any(not one.read_only for one in checked_mounts(own)) or any(map(state.volumes_named, names)):
        return  # its existing data decides its node
    wanted = list(own.task_template.placement.constraints)
    views = (service_view(text) for text, _ in stack.services)
    for other in (view for view in views if view.name != own.name and names & _volume_names(view)):
        theirs = list(other.task_template.placement.constraints)
        if any(may_hold_data(one, stack.binds.get(one.source, Bind())) for one in checked_mounts(other)):
            theirs.append(f"node.id=={local_node}")
        for text in (text for text in theirs if text not in wanted):
            if any(is_usable(node) and node_matches((*wanted, text), node) for node in state.nodes):
                wanted.append(text)
    if wanted:
        spec["TaskTemplate"].setdefault("Placement", {})["Constraints"] = wanted


def _volume_names(spec: ServiceSpec) -> set[str]:
    return {one.source for one in spec.task_template.container.mounts if one.type == "volume" and one.source}


def _keys_for_run(keys: OptionalKeys, needed: Collection[str]) -> OptionalKeys:
    awaited = {name.lower() for name in needed}
    return OptionalKeys(
        start_after=tuple(name for name in keys.start_after if name in awaited),
        platform=keys.platform,
        volumes_from=keys.volumes_from,
        inherited_mounts=keys.inherited_mounts,
    )


def with_same_image(state: ClusterState, stack: str, spec: dict[str, Any]) -> Service | None:
    """Return a deployed service whose file names the spec's image.

    The run uses that service's version of it.
    """
    image = spec.get("Labels", {}).get(_IMAGE_LABEL, "")
    deployed = (one for one in owned(state, SERVICE, stack) if not one.view.is_temporary)
    return next((one for one in deployed if one.view.labels.get(_IMAGE_LABEL) == image), None)


def _use_image(spec: dict[str, Any], other: Service) -> None:
    source = parse_spec(other.spec)["TaskTemplate"]
    template = spec.setdefault("TaskTemplate", {})
    container = template.setdefault("ContainerSpec", {})
    labels = other.view.task_template.container.labels
    marks = {key: labels[key] for key in (images.LABEL, images.PLATFORMS_LABEL) if key in labels}
    container |= {"Image": source["ContainerSpec"]["Image"], "Labels": container.get("Labels", {}) | marks}
    template.setdefault("Placement", {})["Platforms"] = source.get("Placement", {}).get("Platforms", [])
