"""A service behind a profile, as it is deployed for `swarmpy run`: alone, and without replicas.

It takes the way of any deployment, so its mounts, files and grants are decided as they would be in one.
"""

from dataclasses import replace
from typing import Any

from swarmpy.features.stacks.plan.copies import adapt
from swarmpy.features.stacks.plan.deploy import OptionalKeys, Stack, StackError
from swarmpy.features.stacks.plan.settings import stored
from swarmpy.model import images
from swarmpy.model.errors import AlreadyExists, InvalidArgument, NotFound
from swarmpy.model.kinds import SERVICE
from swarmpy.model.labels import NAMESPACE_LABEL, TEMPORARY_LABEL, volumes
from swarmpy.model.objects import Service
from swarmpy.model.specs import compact_json, file_view, network_view, parse_spec, service_view
from swarmpy.plan.lookup.stacks import owned
from swarmpy.state.cluster_state import ClusterState

_IMAGE_LABEL = "com.docker.stack.image"
_KEPT_LABELS = (NAMESPACE_LABEL, _IMAGE_LABEL, volumes.LABEL, "io.swarmpy.replicated-volumes")
"""The other service labels are for replicas, such as routes and schedules."""


def narrowed(state: ClusterState, stack: Stack, name: str) -> Stack:
    """Return the stack with only the service `name`, as a temporary one, and what that uses.

    Raises StackError.
    """
    if (clone := state.clones.get(stack.name)) is not None:
        stack = adapt.adapt(state, clone, stack, stored.of(state, stack.name))
    text, auth = next((one for one in stack.services if service_view(one[0]).name == name), ("", ""))
    keys = stack.optional.get(name, OptionalKeys())
    old = state.service_named(name)
    if not text:
        raise StackError("service", name, NotFound("the Compose file has no such service"))
    if old is not None and not old.view.is_temporary:
        raise StackError("service", name, AlreadyExists("it has been deployed: run the command again"))
    if keys.volumes_from:
        message = "a single run cannot have `volumes_from`: name the volumes under `volumes`"
        raise StackError("service", name, InvalidArgument(message))
    spec = parse_spec(text)
    labels = {key: value for key, value in spec.get("Labels", {}).items() if key in _KEPT_LABELS}
    spec |= {"Labels": labels | {TEMPORARY_LABEL: "true"}, "Mode": {"Replicated": {"Replicas": 0}}}
    spec["EndpointSpec"] = {}
    if other := with_same_image(state, stack.name, spec):
        _use_image(spec, other)
        auth = auth or other.requested.auth
    template = service_view(compact_json(spec)).task_template
    networks = {one.target for one in template.networks}
    files = {(one.kind, one.name) for one in template.container.files}
    return replace(
        stack,
        services=((compact_json(spec), auth),),
        networks=tuple(one for one in stack.networks if network_view(one).name in networks),
        files=tuple(one for one in stack.files if (one[0], file_view(one[1]).name) in files),
        optional={name: OptionalKeys(platform=keys.platform)},
        prune=False,
        prune_files=False,
        recreate=False,
        is_partial=True,
    )


def with_same_image(state: ClusterState, stack: str, spec: dict[str, Any]) -> Service | None:
    """Return a deployed service whose file names the spec's image. The run takes its version."""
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
