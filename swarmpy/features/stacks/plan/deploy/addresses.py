"""Handles fixed addresses that a stack's file asks for, and that its running services do not have.

`docker stack deploy` ignores `ipv4_address`, and the file of a running stack must still deploy. By now its
services may have each other's addresses, or several replicas. They therefore stay unchanged until
`--recreate`.
"""

from dataclasses import replace
from typing import Any

from swarmpy.features.stacks.plan.deploy.draft import Draft
from swarmpy.features.stacks.plan.deploy.model import Remarks, Stack
from swarmpy.model.labels.compose import is_from_compose
from swarmpy.model.network import fixed
from swarmpy.model.objects import Network
from swarmpy.model.specs import ServiceSpec, compact_json, parse_spec, service_view
from swarmpy.plan.allocator import fixed_addresses
from swarmpy.plan.levels import gate_is_open
from swarmpy.state.cluster_state import ClusterState


def without_skipped(state: ClusterState, stack: Stack) -> Stack:
    """Return the stack without the addresses that an earlier deployment of a service has ignored."""
    if stack.recreate and gate_is_open(state):
        return stack
    services = []
    remarks = dict(stack.remarks)
    for text, auth in stack.services:
        old = state.service_named(service_view(text).name) if fixed.may_occur_in(text) else None
        spec = parse_spec(text) if old else {}
        if old is None or not (skipped := _skip(state, old.requested.view, spec)):
            services.append((text, auth))
            continue
        if gate_is_open(state):
            spec["Labels"] = (spec.get("Labels") or {}) | {fixed.SKIPPED_LABEL: ",".join(skipped)}
        services.append((compact_json(spec), auth))
        warning = (
            f"it does not get the fixed address {' and '.join(skipped)}, because it was deployed without it: "
            "deploy with --recreate, which may stop the network's services and create them again"
        )
        remarks[old.name] = remarks.get(old.name, Remarks()).extended(warnings=[warning])
    return replace(stack, services=tuple(services), remarks=remarks)


def _skip(state: ClusterState, old: ServiceSpec, spec: dict[str, Any]) -> list[str]:
    """Remove from `spec` the fixed addresses that the deployed service `old` was left without, and return
    them.
    """
    present = {one.target: one.driver_opts for one in old.task_template.networks}
    listed = f",{old.labels.get(fixed.SKIPPED_LABEL, '')},"
    skipped = []
    for attachment in spec.get("TaskTemplate", {}).get("Networks") or ():
        target = attachment.get("Target", "")
        network = state.network_named(target)
        before = present.get(network.id if network else target)
        for option, address in list((attachment.get("DriverOpts") or {}).items()):
            if option not in fixed.OPTIONS or before is None or option in before:
                continue
            if not is_from_compose(old.labels) or f",{address}," in listed:
                skipped += fixed.remove(attachment, [option])
    return skipped


def are_taken(draft: Draft, network: Network) -> bool:
    """Return whether a service of the file needs an address that something else has on the network."""
    for spec in (service_view(text) for text, _ in draft.stack.services):
        old = draft.state.service_named(spec.name)
        for address in fixed_addresses.named_in(spec, network.id, network.name):
            if fixed_addresses.obstacle(draft.state, network, address, old.id if old else ""):
                return True
    return False
