"""Warnings for labels in swarmpy's namespace that have no effect.

They are not refused, because stored specs may have them and a later version may define them.
"""

from collections.abc import Iterator
from difflib import get_close_matches

from swarmpy.model import images, project_mounts
from swarmpy.model.labels import (
    FORWARD_AUTH_LABEL,
    ISOLATED_LABEL,
    TEMPORARY_LABEL,
    completion,
    compose,
    dependencies,
    devices,
    engine_options,
    lifecycle_hooks,
    namespaces,
    private_files,
)
from swarmpy.model.labels.registry import LABELS, PREFIX
from swarmpy.model.labels.volumes import FROM_LABEL
from swarmpy.model.labels.volumes import LABEL as AFFINITY_LABEL
from swarmpy.model.network import fixed
from swarmpy.model.objects import Service
from swarmpy.plan import api_socket
from swarmpy.plan.admission import default_labels
from swarmpy.plan.agent.tasks import readiness
from swarmpy.plan.orchestrator.drain_delay import DRAIN_LABEL
from swarmpy.plan.orchestrator.moves import TIMEOUT_LABEL
from swarmpy.state.cluster_state import ClusterState

KNOWN = {
    **{PREFIX + name: "service" for name in LABELS},
    **dict.fromkeys((*devices.FLAGS, api_socket.LABEL, images.LABEL, images.PLATFORMS_LABEL), "container"),
    **dict.fromkeys((DRAIN_LABEL, TIMEOUT_LABEL, readiness.LABEL, AFFINITY_LABEL), "service"),
    **dict.fromkeys((*lifecycle_hooks.LABELS, *(one.label for one in engine_options.OPTIONS)), "container"),
    **{default.label: "service" for default in default_labels.ALL},
    project_mounts.LABEL: "container",
    FROM_LABEL: "container",
    namespaces.LABEL: "container",
    ISOLATED_LABEL: "container",
    **dict.fromkeys((completion.LABEL, compose.LABEL, compose.IN_PLACE_LABEL), "service"),
    compose.DOCKER_READING_LABEL: "service",
    TEMPORARY_LABEL: "service",
    FORWARD_AUTH_LABEL: "service",
    private_files.LABEL: "service",
    fixed.SKIPPED_LABEL: "service",
    dependencies.ORDER_LABEL: "service",
    dependencies.OPTIONAL_LABEL: "service",
    **dict.fromkeys((f"{PREFIX}built", f"{PREFIX}built-over"), "service"),  # set by `stack deploy --build`
}
"""Whether each label of a spec belongs on the service or on its container."""
MAX_WARNINGS = 10
_HOW_TO_SET = {
    "service": "--label, or in a stack file under deploy.labels",
    "container": "--container-label, or in a stack file under labels",
}


def label_warnings(_state: ClusterState, _old: Service | None, new: Service) -> Iterator[str]:
    """Warn about the labels that are unknown or in the wrong place."""
    places = {"service": new.view.labels, "container": new.view.task_template.container.labels}
    for place, labels in places.items():
        ignored = [key for key in labels if key.lower().startswith(PREFIX) and KNOWN.get(key) != place]
        for label in sorted(ignored)[:MAX_WARNINGS]:
            shown = label[:100] if label.isprintable() else repr(label[:100])
            yield f"the {place} label {shown} has no effect: {_advice(label)}"


def _advice(label: str) -> str:
    if place := KNOWN.get(label):
        return f"it is a {place} label; set it with {_HOW_TO_SET[place]}"
    names = [known.removeprefix(PREFIX) for known in KNOWN]
    for name in get_close_matches(label[len(PREFIX) : 100].lower(), names, n=1):
        return f"it is unknown; did you mean the {KNOWN[PREFIX + name]} label {PREFIX}{name}?"
    return "it is unknown; use another prefix for your own labels"
