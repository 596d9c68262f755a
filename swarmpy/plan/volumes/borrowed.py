"""The volumes that a task borrows from other services of its stack, for Compose's `volumes_from`.

These are the anonymous volumes and those that only an image declares. No spec has their names, so they are
added to each task's copy of the template. The task then runs where they are, as with any other's volume.
"""

import json
import posixpath
from collections.abc import Iterator
from typing import Any

from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.labels.volumes import BORROWED_LABEL, FROM_LABEL, parse_lenders
from swarmpy.model.objects import Service, Task
from swarmpy.model.specs import compact_json, parse_spec
from swarmpy.plan.volumes import data, kept
from swarmpy.state.cluster_state import ClusterState


def with_borrowed_volumes(state: ClusterState, service: Service, template: str) -> str:
    """Return the template (JSON) of a task of the service, with the mounts that it lacks of them."""
    if FROM_LABEL not in template:
        return template
    taken = set(kept.mounted_paths(template))
    added = []
    for mount in _mounts(state, service):
        if (path := posixpath.normpath(mount["Target"])) not in taken:
            taken.add(path)
            added.append(mount)
    if not added:
        return template
    raw = json.loads(template)
    raw["ContainerSpec"]["Mounts"] = [*(raw["ContainerSpec"].get("Mounts") or ()), *added]
    return compact_json(raw)


def _mounts(state: ClusterState, service: Service) -> Iterator[dict[str, Any]]:
    stack = service.view.labels.get(NAMESPACE_LABEL)
    for name, is_read_only in parse_lenders(service.view.task_template.container.labels).items():
        lender = state.service_named(name)
        if lender is None or lender.id == service.id or lender.view.labels.get(NAMESPACE_LABEL) != stack:
            continue
        for item in _unnamed_volumes(state, lender):
            yield {
                "Type": "volume",
                "Source": item.source,
                "Target": item.target,
                "ReadOnly": is_read_only,
                "VolumeOptions": {"NoCopy": True, "Labels": {BORROWED_LABEL: lender.name}},
            }


def _unnamed_volumes(state: ClusterState, lender: Service) -> list[data.Storage]:
    """Return the volumes that the service's next task gets under names that the cluster has chosen."""
    if not kept.applies_to(state, lender):
        return []
    template = kept.with_kept_volumes(state, lender, 1, compact_json(parse_spec(lender.spec)["TaskTemplate"]))
    task = Task(id="", service_id=lender.id, service_name=lender.name, slot=1, template=template)
    found = data.classify(state, task, lender)
    return [item for item in found if item.source and item.kind in ("anonymous", "image")]
