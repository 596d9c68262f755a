"""Service specs: modes, update settings and ports."""

from collections.abc import Collection

import msgspec

from swarmpy.model.labels import FORWARD_AUTH_LABEL, ROUTES_LABEL, TEMPORARY_LABEL
from swarmpy.model.specs.base import SECOND, Int64, Spec, convert_spec, parse_spec, view
from swarmpy.model.specs.task import NetworkAttachment, TaskTemplate
from swarmpy.model.text_cache import text_cache
lazy from swarmpy.model.labels.devices import FLAGS
lazy from swarmpy.model.labels.routes import Route, routes_of
lazy from swarmpy.model.specs.container import Mount


class Replicated(Spec, frozen=True):
    """Replicated mode. `replicas` defaults to 1."""

    replicas: int | None = None


class ReplicatedJob(Spec, frozen=True):
    """Replicated job mode: a number of tasks that run to completion."""

    max_concurrent: int | None = None
    total_completions: int | None = None


class Empty(Spec, frozen=True):
    """A mode without settings."""


class Mode(Spec, frozen=True):
    """A service mode. At most one field is set; the default is replicated."""

    replicated: Replicated | None = None
    global_: Empty | None = msgspec.field(default=None, name="Global")
    replicated_job: ReplicatedJob | None = None
    global_job: Empty | None = None

    @property
    def api_name(self) -> str:
        """The name used in filters: replicated, global, replicated-job or global-job."""
        if self.global_ is not None:
            return "global"
        if self.replicated_job is not None:
            return "replicated-job"
        return "replicated" if self.global_job is None else "global-job"

    @property
    def job_counts(self) -> tuple[int, int]:
        """MaxConcurrent (default 1) and TotalCompletions (default MaxConcurrent) of a replicated job."""
        job = self.replicated_job or ReplicatedJob()
        concurrent = 1 if job.max_concurrent is None else job.max_concurrent
        return concurrent, concurrent if job.total_completions is None else job.total_completions


class UpdateConfig(Spec, frozen=True):
    """Settings of a rolling update or rollback.

    If the object is present, only `monitor` gets a default (5 s): `parallelism` 0 means all tasks at once.
    An empty `order` or `failure_action` stands for the service's default.
    """

    parallelism: int = 0
    delay: Int64 = 0
    failure_action: str = ""
    monitor: Int64 = 5 * SECOND
    max_failure_ratio: float = 0.0
    order: str = ""


class Port(Spec, frozen=True):
    """A published port. If `published_port` is 0, one is allocated.

    Two fields extend Docker's. `host_ip` restricts the port to an address, or to an interface on each node.
    `source` selects the client address that containers see through the routing mesh: "preserve" (the
    client's, the default), "snat" (the entry node's) or "local" (the client's, and only tasks on the entry
    node serve).
    """

    name: str = ""
    protocol: str = "tcp"
    target_port: int = 0
    published_port: int = 0
    publish_mode: str = "ingress"
    host_ip: str = msgspec.field(default="", name="HostIP")
    source: str = ""


class EndpointSpec(Spec, frozen=True):
    """A service's endpoint mode and published ports."""

    mode: str = "vip"
    ports: tuple[Port, ...] = ()


class TaskEndpoint(EndpointSpec, frozen=True):
    """The endpoint that a task was created with. `routed` is whether its service was proxied then."""

    routed: bool = False
    route_ports: tuple[int, ...] = ()
    """The ports of those routes, with 0 for the image's own. Empty if they are unknown."""

    def is_outdated_by(self, new: TaskEndpoint) -> bool:
        """Return whether the task must be replaced to get the `new` endpoint.

        Routes can be added and removed without that. But if one port replaces another, a new task has to show
        that it serves the new port.
        """
        if (self.mode, self.ports, self.routed) != (new.mode, new.ports, new.routed):
            return True
        before = set(self.route_ports)
        after = set(new.route_ports)
        return bool(before - after and after - before)


class ServiceSpec(Spec, frozen=True):
    """The desired configuration of a service."""

    name: str = ""
    labels: dict[str, str] = {}
    task_template: TaskTemplate = TaskTemplate()
    mode: Mode = Mode()
    update_config: UpdateConfig | None = None
    rollback_config: UpdateConfig | None = None
    endpoint_spec: EndpointSpec | None = None
    networks: tuple[NetworkAttachment, ...] = ()

    @property
    def is_global(self) -> bool:
        """Whether the service runs one task on every eligible node."""
        return self.mode.global_ is not None

    @property
    def is_scaled_to_zero(self) -> bool:
        """Whether the service is replicated, and has no replica."""
        return not self.is_global and not self.replicas

    @property
    def is_job(self) -> bool:
        """Whether its tasks run to completion."""
        return self.mode.replicated_job is not None or self.mode.global_job is not None

    @property
    def replicas(self) -> int:
        """Number of tasks of a replicated service (default 1)."""
        replicated = self.mode.replicated
        return 1 if replicated is None or replicated.replicas is None else replicated.replicas

    @property
    def update(self) -> UpdateConfig:
        """The effective update configuration (default: one task at a time). Its `order` ignores shared
        volumes, so read `Service.update_order` for the real order.
        """
        return self._effective(self.update_config, "rollback" if self.routes else "pause")

    @property
    def rollback(self) -> UpdateConfig:
        """The effective rollback configuration."""
        return self._effective(self.rollback_config, "pause")

    def _effective(self, config: UpdateConfig | None, failure_action: str) -> UpdateConfig:
        config = config or UpdateConfig(parallelism=1)
        return msgspec.structs.replace(
            config,
            order=config.order or self.default_order(),
            failure_action=config.failure_action or failure_action,
        )

    @property
    def sets_failure_action(self) -> bool:
        """Whether the user chose what a failed update does."""
        return bool(self.update_config and self.update_config.failure_action)

    def private_mounts(self, shared: Collection[str]) -> list[Mount]:
        """Return the volumes and bind mounts that may store data, except the volumes named in `shared`."""
        mounts = self.task_template.container.mounts
        return [one for one in mounts if one.source and one.may_store_data and one.source not in shared]

    def may_write_alone(self, shared: Collection[str]) -> bool:
        """Return whether its tasks have private mounts, and never overlap in an update."""
        order = self.order_of(self.update_config, shared)
        return order == "stop-first" and bool(self.private_mounts(shared))

    def order_of(self, config: UpdateConfig | None, shared: Collection[str]) -> str:
        """Return the order that `config` sets, or else the default."""
        return config.order if config is not None and config.order else self.default_order(shared)

    def default_order(self, shared: Collection[str] = ()) -> str:
        """Return the update order for a spec that sets none.

        It is Swarm's stop-first, except where routes would go unanswered and two tasks can safely overlap.
        """
        return "start-first" if self.routes and not self.may_be_exclusive(shared) else "stop-first"

    @property
    def is_temporary(self) -> bool:
        """Whether it is a service of a Compose file that exists only while `swarmpy run` needs it."""
        return TEMPORARY_LABEL in self.labels and self.mode.api_name == "replicated" and not self.replicas

    def may_be_exclusive(self, shared: Collection[str]) -> bool:
        """Return whether a task may be unable to share its files, devices, host port or address."""
        container = self.task_template.container
        return (
            bool(self.private_mounts(shared))
            or not FLAGS.keys().isdisjoint(container.labels)
            or any(port.publish_mode == "host" for port in self.ports)
            or self.task_template.has_fixed_address
        )

    @property
    def ports(self) -> tuple[Port, ...]:
        """Published ports."""
        return self.endpoint_spec.ports if self.endpoint_spec else ()

    @property
    def routes(self) -> tuple[Route, ...]:
        """HTTP routes. A job has none."""
        if ROUTES_LABEL not in self.labels or self.is_job:
            return ()
        return routes_of(self.labels)

    @property
    def is_proxied(self) -> bool:
        """Whether the proxies send requests to its tasks, for its own routes or for a `forward-auth`."""
        return bool(self.routes) or (self.labels.get(FORWARD_AUTH_LABEL) == "true" and not self.is_job)


@text_cache
def service_view(text: str) -> ServiceSpec:
    """Return the typed view of a service spec."""
    return convert_spec(ServiceSpec, parse_spec(text))


def endpoint_view(text: str) -> TaskEndpoint:
    """Return the typed view of an endpoint spec."""
    return view(TaskEndpoint, text)
