"""The node's part in keeping volumes that only an image declares; see plan/volumes/kept.py.

None is kept where the image has files, because the Engine copies those only into an empty volume.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from swarmpy.model.labels.volumes import IMAGE_PATH_LABEL
from swarmpy.model.specs import template_view
from swarmpy.model.streams.volumes import Mark, MarkParams
from swarmpy.plan.agent.tasks.container import NODE_LABEL
from swarmpy.plan.agent.tasks.model import Container, InspectImage, LocalTask, Remove


def _candidates(local: LocalTask, container: Container) -> list[tuple[str, str]]:
    if not container.image_volumes or local.assigned.job or not local.assigned.slot:
        return []
    return [item for item in container.anonymous_volumes if item[0] in container.image_volumes]


def inspection(local: LocalTask, container: Container) -> InspectImage | None:
    """Return what must happen before `reusable_volumes` is known, or None."""
    if local.shipped_paths is not None or not (volumes := _candidates(local, container)):
        return None
    return InspectImage(local.id, container.image_id, tuple(path for path, _ in volumes))


def reusable_volumes(local: LocalTask, container: Container) -> tuple[tuple[str, str], ...]:
    """Return (path, name) of the container's image volumes that a successor could take over."""
    if not container.alive or local.shipped_paths is None:
        return ()
    return tuple(item for item in _candidates(local, container) if item[0] not in local.shipped_paths)


def removal(local: LocalTask | None, container: Container) -> Remove:
    """Return the removal of a task's container. If nothing is known of the task, its image volumes stay."""
    volumes = dict(container.anonymous_volumes)
    if local is None:
        key = container.id
        paths = set(container.image_volumes if container.started_at else ())
    else:
        mounts = template_view(local.assigned.template).container.mounts
        key = local.id
        paths = {item.target for item in mounts if item.source == volumes.get(item.target)}
    mark = Mark(at=0, node=container.labels.get(NODE_LABEL, ""))
    kept = tuple(MarkParams(name=name, mark=mark) for path, name in volumes.items() if path in paths)
    discarded = tuple(name for path, name in volumes.items() if kept and path not in paths)
    return Remove(key, container.id, kept, discarded)


def kept_paths(config: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the paths at which a create request mounts kept volumes."""
    mounts = config.get("HostConfig", {}).get("Mounts", ())
    return tuple(mount["Target"] for mount in mounts if _is_kept(mount))


def without_mounts(config: Mapping[str, Any], paths: Collection[str]) -> dict[str, Any]:
    """Return the create request without its mounts at `paths`."""
    mounts = [mount for mount in config["HostConfig"]["Mounts"] if mount["Target"] not in paths]
    return {**config, "HostConfig": {**config["HostConfig"], "Mounts": mounts}}


def _is_kept(mount: Mapping[str, Any]) -> bool:
    return IMAGE_PATH_LABEL in (mount.get("VolumeOptions", {}).get("Labels") or {})
