"""Warnings about a stack's external volumes that no node has. Admission cannot know of them."""

from __future__ import annotations

import asyncio

from swarmpy.model.errors import ClusterError
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import Node
from swarmpy.model.specs import service_view
from swarmpy.plan.volumes.mounts import is_plain, requested_volume
from swarmpy.plan.volumes.waits import listed
from swarmpy.ports import ControlPlane
from swarmpy.streams.volume_copy import find_volumes

TIMEOUT = 3.0
"""Seconds by which a node that does not answer may delay a deployment."""


async def external_volume_warnings(control: ControlPlane, spec: str) -> list[str]:
    """Return a warning for each external volume of a service spec (JSON) that no node has."""
    view = service_view(spec)
    mounts = view.task_template.container.mounts if NAMESPACE_LABEL in view.labels else ()
    volumes = (requested_volume(mount) for mount in mounts if mount.type in ("", "volume") and mount.source)
    names = {item.name for item in volumes if is_plain(item) and not item.in_stack and "{{" not in item.name}
    if not names:
        return []
    state = await control.read_state()
    unknown = tuple(sorted(name for name in names if not state.volumes_named(name)))
    if not unknown:
        return []

    async def ask(node: Node) -> set[str] | None:
        try:
            async with asyncio.timeout(TIMEOUT):
                return {item.name for item in await find_volumes(control.open_stream, node, survey=unknown)}
        except (ClusterError, TimeoutError):
            return None

    answers = await asyncio.gather(*map(ask, state.nodes))
    silent = [node.hostname for node, found in zip(state.nodes, answers, strict=True) if found is None]
    problem = f"no node but perhaps {listed(silent)}, which did not answer" if silent else "no node"
    outcome = "" if silent else ", so it starts empty"
    return [
        f"external volume {name} exists on {problem}{outcome}: check its name, or fill it first with "
        "'swarmpy volume import'"
        for name in unknown
        if not any(name in found for found in answers if found)
    ]
