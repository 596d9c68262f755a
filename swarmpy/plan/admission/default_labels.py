"""The service labels `io.swarmpy.default.NAME`, which give a service another default.

An upgrade writes such a label where a default has changed for an existing service. An operator may set one to
cure a problem. No stack file has the label then, so it survives updates that leave it out. It is removed when
the service makes the choice itself, or no longer has a use for it.
"""

from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from swarmpy.model.errors import InvalidArgument
from swarmpy.model.labels import cron
from swarmpy.model.objects import Service
from swarmpy.model.specs import ServiceSpec, convert_spec, service_view
from swarmpy.plan import api_socket


class DefaultLabel(NamedTuple):
    """One such label, with the only value that it is stored with."""

    label: str
    value: str
    applies_to: Callable[[ServiceSpec], bool]
    """Whether a spec leaves the setting to its default."""
    effect: str
    flags: str
    """The flags of `service update` that end it."""
    usual: str | None = None
    """The value that removes the label, for a setting that has no label `io.swarmpy.NAME` to do so."""

    def is_on(self, spec: ServiceSpec) -> bool:
        """Return whether the spec has the label, and it has an effect there."""
        return spec.labels.get(self.label) == self.value and self.applies_to(spec)

    def ending(self, service: str) -> str:
        """Return the command that ends it."""
        return f"swarmpy service update {self.flags} {service}"


SOCKET = DefaultLabel(
    "io.swarmpy.default.docker-socket",
    api_socket.CLUSTER,
    lambda spec: api_socket.is_unlabelled_reader(spec.task_template.container),
    "its Docker socket gives the whole API despite :ro",
    f"--container-label-add {api_socket.LABEL}={api_socket.READ_ONLY}",
)
TIMEZONE = DefaultLabel(
    "io.swarmpy.default.schedule-timezone",
    "UTC",
    lambda spec: cron.LABEL in spec.labels and f"{cron.LABEL}-timezone" not in spec.labels,
    "its schedule is in UTC, whatever its TZ",
    "--schedule-timezone ZONE",
)
REFUSALS = DefaultLabel(
    "io.swarmpy.default.socket-refusals",
    "ignore",
    lambda spec: any(map(api_socket.is_docker_socket, spec.task_template.container.mounts)),
    "calls that its Docker socket refuses are not reported",
    "--label-add io.swarmpy.default.socket-refusals=report",
    usual="report",
)
ALL = (SOCKET, TIMEZONE, REFUSALS)


def labels_for(spec: ServiceSpec, old: Service | None) -> dict[str, str]:
    """Return the labels that a service is stored with, if it is created or changed from `old` with `spec`."""
    labels = dict(spec.labels)
    for default in ALL:
        if not default.applies_to(spec) or labels.get(default.label, default.value) == default.usual:
            labels.pop(default.label, None)
        elif old is not None and default.is_on(old.requested.view):
            labels[default.label] = default.value
    return labels


def set_labels(raw: dict[str, Any], old: Service | None) -> None:
    """Give a normalised spec the labels that it is stored with. Raises InvalidArgument."""
    spec = convert_spec(ServiceSpec, raw)
    for default in ALL:
        if spec.labels.get(default.label, default.value) in (default.value, default.usual):
            continue
        if default.usual:
            raise InvalidArgument(f"invalid label {default.label}: use {default.value} or {default.usual}")
        raise InvalidArgument(
            f"invalid label {default.label}: its only value is {default.value}. For any other, set the "
            f"label {default.label.replace('.default.', '.')}"
        )
    raw["Labels"] = labels_for(spec, old)


def warnings(new: Service, sent: str) -> Iterator[str]:
    """Warn of a label that stays although an edit of the stored spec removes it, as `--label-rm` does."""
    spec = service_view(sent)
    # Only a stored spec has a runtime. This spec is from a file, which need not have the label.
    if not spec.task_template.runtime:
        return
    for default in ALL:
        if default.is_on(new.view) and default.label not in spec.labels:
            command = default.ending(new.name)
            yield f"the label {default.label} stays, so {default.effect}: '{command}' ends that"
