"""The mounts that a service has from `volumes_from`.

`docker stack deploy` ignores that key, and the file of a running stack must still deploy. If a service
already runs without such mounts and cannot get them, they are skipped with a warning, and the deployment is
not refused.
"""

from dataclasses import replace

from swarmpy.features.stacks.plan.deploy.model import Remarks, Stack
from swarmpy.model.specs import compact_json, parse_spec, service_view
from swarmpy.state.cluster_state import ClusterState


def skipped(state: ClusterState, stack: Stack, name: str, reason: str) -> Stack | None:
    """Return the stack without the inherited mounts that the deployed service lacks, if there are any."""
    old = state.service_named(name)
    keys = stack.optional.get(name)
    if old is None or keys is None:
        return None
    present = {mount.target for mount in old.requested.view.task_template.container.mounts}
    if not (targets := set(keys.inherited_mounts) - present):
        return None
    services = tuple(
        (_without(text, targets) if service_view(text).name == name else text, auth)
        for text, auth in stack.services
    )
    if services == stack.services:
        return None
    before = stack.remarks.get(name, Remarks())
    warning = f"it does not get {', '.join(sorted(targets))} from `volumes_from`: {reason}"
    remarks = {**stack.remarks, name: replace(before, warnings=(*before.warnings, warning))}
    return replace(stack, services=services, remarks=remarks)


def _without(text: str, targets: set[str]) -> str:
    spec = parse_spec(text)
    container = spec.get("TaskTemplate", {}).get("ContainerSpec", {})
    mounts = container.get("Mounts") or []
    container["Mounts"] = [mount for mount in mounts if mount.get("Target") not in targets]
    return text if container["Mounts"] == mounts else compact_json(spec)
