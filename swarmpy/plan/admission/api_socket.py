"""Adds the label that selects the read-only API to a service that mounts the Docker socket read-only."""

from typing import Any

from msgspec.structs import replace

from swarmpy.model.objects import Service
from swarmpy.model.specs import ContainerSpec, ServiceSpec, convert_spec, service_view
from swarmpy.plan.admission import default_labels
from swarmpy.plan.api_socket import CLUSTER, LABEL, READ_ONLY, is_docker_socket, is_unlabelled_reader


def _container(service: Service | None) -> ContainerSpec | None:
    return service.requested.view.task_template.container if service else None


def _needs_label(spec: ServiceSpec) -> bool:
    return is_unlabelled_reader(spec.task_template.container) and not default_labels.SOCKET.is_on(spec)


def set_label(raw: dict[str, Any], old: Service | None) -> None:
    """Add the label to a normalised spec that needs it, and remove it together with the last such mount."""
    container = raw["TaskTemplate"].get("ContainerSpec")
    if container is None:
        return
    before = _container(old)
    spec = convert_spec(ServiceSpec, raw)
    after = spec.task_template.container
    if _needs_label(spec):
        container["Labels"] = {**after.labels, LABEL: READ_ONLY}
    elif before and before.labels.get(LABEL) == after.labels.get(LABEL) == READ_ONLY:
        only_removes = all(mount in before.mounts for mount in after.mounts)
        if only_removes and not any(map(is_docker_socket, after.mounts)):
            del container["Labels"][LABEL]


def as_admitted(spec: ServiceSpec, old: Service | None) -> ServiceSpec:
    """Return the spec with the container's label that admission would add."""
    container = spec.task_template.container
    if not _needs_label(replace(spec, labels=default_labels.labels_for(spec, old))):
        return spec
    labelled = replace(container, labels={**container.labels, LABEL: READ_ONLY})
    return replace(spec, task_template=replace(spec.task_template, container_spec=labelled))


def warnings(old: Service | None, new: Service, sent: str) -> tuple[str, ...]:
    """Warn when admission has newly limited the service to the read-only API.

    The warning names the label that gives full access. There is none if the `sent` spec sets the label
    itself.
    """
    before = _container(old)
    if new.view.task_template.container.labels.get(LABEL) != READ_ONLY:
        return ()
    if LABEL in service_view(sent).task_template.container.labels:
        return ()
    if before and before.labels.get(LABEL) == READ_ONLY:
        return ()
    return (
        "the Docker socket is mounted read-only, so the service can list and inspect, but neither read logs "
        f"nor change anything. For control of the whole cluster, set the container label {LABEL}={CLUSTER}",
    )
