"""Task templates: container, resources, restart policy and placement."""

from functools import lru_cache
from typing import Any

import msgspec

from swarmpy.model.specs.base import SECOND, Int64, Spec, UInt64, convert_spec, parse_spec
from swarmpy.model.specs.container import ContainerSpec, LogDriver
lazy from swarmpy.model.network import fixed


class Limits(Spec, frozen=True):
    """A container's resource limits; 0 means unlimited."""

    nano_cpus: Int64 = msgspec.field(default=0, name="NanoCPUs")
    memory_bytes: Int64 = 0
    pids: Int64 = 0


class DiscreteResource(Spec, frozen=True):
    """`value` units of a countable resource."""

    kind: str = ""
    value: Int64 = 0


class NamedResource(Spec, frozen=True):
    """One named unit of a resource."""

    kind: str = ""
    value: str = ""


class GenericResource(Spec, frozen=True):
    """A user-defined resource, discrete or named."""

    discrete_resource_spec: DiscreteResource | None = None
    named_resource_spec: NamedResource | None = None


class Reservations(Spec, frozen=True):
    """Resources that a node must have available to run the task."""

    nano_cpus: Int64 = msgspec.field(default=0, name="NanoCPUs")
    memory_bytes: Int64 = 0
    generic_resources: tuple[GenericResource, ...] = ()


class Resources(Spec, frozen=True):
    """Limits and reservations of a task."""

    limits: Limits = Limits()
    reservations: Reservations = Reservations()
    swap_bytes: Int64 | None = None
    memory_swappiness: Int64 | None = None


class RestartPolicy(Spec, frozen=True):
    """When to replace a terminated task. Defaults: any condition, 5 s delay, no limit, no window."""

    condition: str = "any"
    delay: Int64 = 5 * SECOND
    max_attempts: int = 0
    window: Int64 = 0


class Spread(Spec, frozen=True):
    """Spread over the values of node.labels.X or engine.labels.X."""

    spread_descriptor: str = ""


class Preference(Spec, frozen=True):
    """A placement preference. Spread is the only strategy."""

    spread: Spread | None = None


class Platform(Spec, frozen=True):
    """An operating system and architecture ("" matches any)."""

    architecture: str = ""
    os: str = msgspec.field(default="", name="OS")


class Placement(Spec, frozen=True):
    """Placement constraints and preferences."""

    constraints: tuple[str, ...] = ()
    preferences: tuple[Preference, ...] = ()
    max_replicas: int = 0
    platforms: tuple[Platform, ...] = ()


class NetworkAttachment(Spec, frozen=True):
    """A network that a task is attached to."""

    target: str = ""
    aliases: tuple[str, ...] = ()
    driver_opts: dict[str, str] = {}


class TaskTemplate(Spec, frozen=True):
    """The template from which a service's tasks are created."""

    container_spec: ContainerSpec | None = None
    plugin_spec: dict[str, Any] | None = None
    resources: Resources = Resources()
    restart_policy: RestartPolicy = RestartPolicy()
    placement: Placement = Placement()
    force_update: UInt64 = 0
    runtime: str = ""
    networks: tuple[NetworkAttachment, ...] = ()
    log_driver: LogDriver | None = None

    @property
    def container(self) -> ContainerSpec:
        """The container spec, or an empty one if the template has none."""
        return self.container_spec or ContainerSpec()

    @property
    def has_fixed_address(self) -> bool:
        """Whether its tasks have the same address on some network, so that only one can run at a time."""
        return any(fixed.addresses(one.driver_opts) for one in self.networks if one.driver_opts)


@lru_cache(maxsize=20_000)
def template_view(text: str) -> TaskTemplate:
    """Return the typed view of a task template."""
    return convert_spec(TaskTemplate, parse_spec(text))
