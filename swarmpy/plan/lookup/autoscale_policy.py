"""A service's autoscaling policy: what its percentages refer to, and who sets the replica count."""

from contextlib import suppress
from dataclasses import dataclass
from typing import Literal

from msgspec.structs import replace

from swarmpy.model.labels import autoscale
from swarmpy.model.labels.autoscale import Policy
from swarmpy.model.objects import AutoscaleStatus, Service
from swarmpy.model.specs import ServiceSpec, compact_json, parse_spec

TOLERANCE = 0.1
"""The fraction by which usage may differ from its target without a change."""
NANO_CPUS_PER_CORE = 1_000_000_000


@dataclass(frozen=True, slots=True)
class Target:
    """The desired usage per task: `percent` of `base`. Amounts are nano-CPUs or bytes, and 0 if not set."""

    resource: Literal["cpu", "memory"]
    percent: int
    reservation: int
    limit: int

    @property
    def base(self) -> int:
        """The amount that counts as 100%: the reservation, else the limit, else one core for CPU."""
        return self.reservation or self.limit or (NANO_CPUS_PER_CORE if self.resource == "cpu" else 0)


def policy_of(spec: ServiceSpec) -> Policy | None:
    """Return the spec's policy. An invalid one, which an older version may have stored, counts as absent."""
    if autoscale.LABEL in spec.labels and spec.mode.api_name == "replicated":
        with suppress(ValueError):
            policy = autoscale.parse(spec.labels[autoscale.LABEL])
            return policy if all(target.base for target in targets(spec, policy)) else None
    return None


def targets(spec: ServiceSpec, policy: Policy) -> list[Target]:
    """Return the policy's targets for the spec's resources."""
    reserved = spec.task_template.resources.reservations
    limits = spec.task_template.resources.limits
    both = (
        Target("cpu", policy.cpu, reserved.nano_cpus, limits.nano_cpus),
        Target("memory", policy.memory, reserved.memory_bytes, limits.memory_bytes),
    )
    return [target for target in both if target.percent]


def with_replicas(service: Service, replicas: int) -> Service:
    """Return the service with another replica count in its spec, and also in a held spec that autoscales."""
    if replicas == service.view.replicas:
        return service
    held = service.held
    if held is not None and held.spec and policy_of(service.requested.view):
        held = replace(held, spec=_set_replicas(held.spec, replicas))
    return replace(service, spec=_set_replicas(service.spec, replicas), held=held)


def _set_replicas(spec: str, replicas: int) -> str:
    raw = parse_spec(spec)
    raw["Mode"]["Replicated"]["Replicas"] = replicas
    return compact_json(raw)


def adopt_spec(service: Service, replicas: int) -> Service:
    """Finish a service whose spec was just replaced: if it autoscales, it gets `replicas` within its bounds.

    Every change of a spec, other than the autoscaler's, must pass through here.
    """
    if (policy := policy_of(service.view)) is None:
        return replace(service, autoscale=None)
    status = replace(service.autoscale or AutoscaleStatus(), base_version=0)
    return replace(with_replicas(service, policy.clamp(replicas)), autoscale=status)
