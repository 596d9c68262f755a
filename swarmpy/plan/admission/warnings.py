"""Warnings for service specs that are admitted, but probably do not do what the user wants."""

from collections.abc import Callable, Iterable

from swarmpy.model.objects import Service
from swarmpy.plan import constraints
from swarmpy.plan.admission.dependencies import dependency_warnings
from swarmpy.plan.admission.label_warnings import label_warnings
from swarmpy.plan.admission.limits import limit_warnings
from swarmpy.plan.admission.placement import placement_warnings
from swarmpy.plan.admission.volume.definitions import definition_warnings
from swarmpy.plan.admission.volume.departures import departure_warnings
from swarmpy.plan.admission.volume.removed import removal_warnings
from swarmpy.plan.admission.volume.replicated import replication_warnings
from swarmpy.plan.admission.volume.shared import sharing_warnings
from swarmpy.plan.admission.volume.single_writer import scaling_warnings
from swarmpy.plan.admission.volume.warnings import volume_warnings
from swarmpy.plan.canary.obstacles import canary_warnings
from swarmpy.plan.network import host_conflicts
from swarmpy.plan.releases.warnings import release_warnings
from swarmpy.plan.volume_lifecycle import image_volumes
from swarmpy.plan.volume_lifecycle.renewal import renewal_warnings
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.plan.admission.http_routes import warnings

SPREAD_LABEL_PREFIXES = (constraints.NODE_LABEL_PREFIX, constraints.ENGINE_LABEL_PREFIX)
"""Label prefixes that a spread preference can use."""

Check = Callable[[ClusterState, Service | None, Service], Iterable[str]]
"""Takes the state before the change, the stored service (None on create) and the new one."""


def _ineffective_placement(_state: ClusterState, _old: Service | None, new: Service) -> list[str]:
    """Return warnings for settings that Swarm accepts but that are almost certainly mistakes."""
    placement = new.view.task_template.placement
    warnings = [
        f"no node will ever satisfy the constraint {text}: {correction}"
        for text in placement.constraints
        if (correction := constraints.suggest_correction(constraints.parse(text)))
    ]
    for preference in placement.preferences:
        descriptor = preference.spread.spread_descriptor if preference.spread is not None else ""
        if not descriptor.lower().startswith(SPREAD_LABEL_PREFIXES):
            warnings.append(
                f"the placement preference spread={descriptor} has no effect: tasks are spread over "
                f"{' or '.join(f'{prefix}NAME' for prefix in SPREAD_LABEL_PREFIXES)} only"
            )
    return warnings


def _route_warnings(state: ClusterState, old: Service | None, new: Service) -> Iterable[str]:
    if not new.view.routes:
        return ()
    return warnings(state, old, new)


CHECKS: tuple[Check, ...] = (
    _ineffective_placement,
    label_warnings,
    limit_warnings,
    placement_warnings,
    volume_warnings,
    departure_warnings,
    removal_warnings,
    sharing_warnings,
    scaling_warnings,
    replication_warnings,
    definition_warnings,
    image_volumes.update_warnings,
    renewal_warnings,
    dependency_warnings,
    _route_warnings,
    canary_warnings,
    release_warnings,
    host_conflicts.service_warnings,
)


def service_warnings(state: ClusterState, old: Service | None, new: Service) -> tuple[str, ...]:
    """Return the warnings of all checks for a service that is created or updated."""
    return tuple(warning for check in CHECKS for warning in check(state, old, new))
