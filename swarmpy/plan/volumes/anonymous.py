"""Names for anonymous volumes, under which each slot keeps its data from task to task.

Only a task's copy of the template has them, so the service's spec stays as it was sent.
"""

import json
import posixpath
import re
from functools import lru_cache
from zlib import crc32

from msgspec.structs import replace

from swarmpy.model.specs import Mount, TaskTemplate, VolumeOptions, compact_json, template_view
from swarmpy.plan.volumes.data import needs_name
from swarmpy.plan.volumes.mounts import ANONYMOUS_LABEL, is_from_image, lender_of

MAX_PATH_LENGTH = 40
"""Characters of the mount's path that appear in a name."""


@lru_cache(maxsize=20_000)
def with_names(template: str, service_name: str, kept: tuple[tuple[str, str], ...] = ()) -> str:
    """Return the task template (JSON) with SERVICE.SLOT.PATH-HASH as the name of each anonymous volume.
    `kept` has (path, name) for those that the Engine has named already.
    """
    mounts = template_view(template).container.mounts
    if not any(map(needs_name, mounts)):
        return template
    raw = json.loads(template)
    for mount, fields in zip(mounts, raw["ContainerSpec"]["Mounts"], strict=True):
        if needs_name(mount):
            name = name_of(service_name, mount.target, "{{.Task.Slot}}")
            fields["Source"] = dict(kept).get(posixpath.normpath(mount.target), name)
            options = fields["VolumeOptions"] = fields.get("VolumeOptions") or {}
            options["Labels"] = {**(options.get("Labels") or {}), ANONYMOUS_LABEL: ""}
    return compact_json(raw)


def name_of(service_name: str, target: str, slot: str) -> str:
    """Return the name of a slot's volume at the path `target`."""
    path = re.sub(r"[^a-zA-Z0-9_]+", "-", target).strip("-")[-MAX_PATH_LENGTH:]
    return f"{service_name}.{slot}.{path}-{crc32(target.rstrip('/').encode(errors='replace')):08x}"


def without_names(template: TaskTemplate) -> TaskTemplate:
    """Remove the names and mounts that were added for a task. The result is only for comparing templates."""
    if not template.container.mounts:
        return template
    own = (mount for mount in template.container.mounts if not (is_from_image(mount) or lender_of(mount)))
    mounts = tuple(map(_without_name, own))
    return replace(template, container_spec=replace(template.container, mounts=mounts))


def _without_name(mount: Mount) -> Mount:
    options = mount.volume_options or VolumeOptions()
    labels = {key: value for key, value in options.labels.items() if key != ANONYMOUS_LABEL}
    source = "" if ANONYMOUS_LABEL in options.labels else mount.source
    return mount if source else replace(mount, source="", volume_options=replace(options, labels=labels))
