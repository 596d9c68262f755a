"""The settings under which two versions of a service cannot run side by side."""

from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.model.errors import InvalidArgument
from swarmpy.model.labels import canary as label
from swarmpy.model.labels import volumes
from swarmpy.model.objects import Service
from swarmpy.model.specs import compact_json, parse_spec
from swarmpy.plan.canary.status import wants_canary
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.volumes.affinity import affinity_of, exclusive_volumes
from swarmpy.plan.volumes.kept import image_mounts
from swarmpy.state.cluster_state import ClusterState


def obstacle(state: ClusterState, service: Service) -> str:
    """Return why the service's spec cannot run as a canary, or ""."""
    spec = service.view
    for port in spec.ports:
        if port.publish_mode == "host":
            return f"port {port.target_port} is published in host mode, and its traffic cannot be split"
    if any(network.target == "host" for network in spec.task_template.networks):
        return "it is on the host network, where its traffic cannot be split"
    if names := _single_writer_volumes(state, service):
        return (
            f"only one task may write to volume {min(names)}, and a canary is an extra task (the volume "
            "affinity shared allows that)"
        )
    return ""


def _single_writer_volumes(state: ClusterState, service: Service) -> set[str]:
    """Return the volumes that a canary must not write to beside the stable tasks.

    The affinity `preferred` counts as `required` here. It lets two writers overlap briefly in a start-first
    update, but a canary would overlap them for hours. Volumes that several replicas have shared are left out,
    so that the service can be scaled down.
    """
    if not service.view.task_template.container.mounts:
        return set()
    if affinity_of(state, service) == volumes.PREFERRED:
        labels = {**service.view.labels, volumes.LABEL: volumes.REQUIRED}
        service = replace(service, spec=compact_json(parse_spec(service.spec) | {"Labels": labels}))
    task = new_task(state.at, state, service, 1, origin="canary")
    names = exclusive_volumes(state, service, task) - set(image_mounts(task.template).values())
    return names - {item.name for item in service.shared_volumes if item.reason == "replicas"}


def check(state: ClusterState, old: Service | None, new: Service) -> None:
    """Reject a spec that asks for canaries although it has an obstacle. Raises InvalidArgument.

    The spec passes if `old` already had both the canary label and an obstacle.
    """
    if not wants_canary(new.view) or not (reason := obstacle(state, new)):
        return
    if old is None or not wants_canary(old.view) or not obstacle(state, old):
        raise InvalidArgument(
            f"service {new.name} cannot have canaries: {reason}; change that, or remove {label.LABEL} "
            "(--canary none, or x-canary in a stack file)"
        )


def canary_warnings(_state: ClusterState, old: Service | None, new: Service) -> Iterator[str]:
    """Warn that, without a route, a canary cannot be judged by errors or latency."""
    known = old is not None and wants_canary(old.requested.view) and not old.requested.view.routes
    if not wants_canary(new.view) or new.view.routes or known:
        return
    text = f"service {new.name} has no route, so only failing tasks abort its canaries, not errors or latency"
    is_dnsrr = new.view.endpoint_spec is not None and new.view.endpoint_spec.mode == "dnsrr"
    yield text + ("; with endpoint mode dnsrr they also get no traffic" if is_dnsrr else "")
