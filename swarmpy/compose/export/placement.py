"""Placement of services on the nodes that have their local volumes, for the first deployment.

A new cluster does not know where the volumes are. Once a task has run, volume affinity keeps it there, so the
constraints go in an override file that is needed only once.
"""

import re
import shlex
from dataclasses import dataclass, field

from swarmpy.compose.export.source import Json, Source, dig
from swarmpy.model.storage import is_node_local

_SLOT = re.compile(r"\{\{\s*\.Task\.Slot\s*\}\}")


@dataclass
class Pin:
    """How one service gets to its data."""

    placement: Json = field(default_factory=dict)
    labels: dict[str, str] = field(default_factory=dict)
    """By hostname, the node label that `placement` needs."""
    notes: list[str] = field(default_factory=list)


def pin(service: Json, source: Source) -> Pin:
    """Tie a replicated service to the nodes on which it last ran with local volumes."""
    spec = service["Spec"]
    volumes = _local_volumes(spec)
    mode = spec.get("Mode") or {}
    is_global = mode.get("Global") is not None or mode.get("GlobalJob") is not None
    if not volumes or is_global or dig(spec, "Labels", "io.swarmpy.volume-affinity") == "none":
        return Pin()
    slots = _hosts_by_slot(service["ID"], source)
    hosts = sorted(set(slots.values()))
    if not hosts:
        return Pin(notes=[f"Mounts: no task shows which node has {', '.join(volumes)}: add a constraint"])
    if len(hosts) == 1:
        return Pin({"constraints": [f"node.hostname=={hosts[0]}"]})
    label = f"volumes.{spec['Name']}"
    result = Pin({"constraints": [f"node.labels.{label}==true"]}, dict.fromkeys(hosts, label))
    if len(hosts) == len(slots) == dig(mode, "Replicated", "Replicas"):
        result.placement["max_replicas_per_node"] = 1
    for volume in filter(lambda name: "{{" in name, volumes):
        for slot, host in sorted(slots.items()):
            name = re.sub(r"\{\{\s*\.Service\.Name\s*\}\}", spec["Name"], _SLOT.sub(str(slot), volume))
            if _SLOT.search(volume):
                where = shlex.join(["--node", host, name])
                result.notes.append(
                    f"Mounts: a constraint cannot place slot {slot} on {host}. Before deploying, run: "
                    f"swarmpy volume export {where} v.tar && swarmpy volume import --overwrite {where} v.tar"
                )
    return result


def _local_volumes(spec: Json) -> list[str]:
    names = []
    for mount in dig(spec, "TaskTemplate", "ContainerSpec", "Mounts") or ():
        driver = dig(mount, "VolumeOptions", "DriverConfig") or {}
        is_local = is_node_local(driver.get("Name") or "local", driver.get("Options") or {})
        if (mount.get("Type") or "volume") == "volume" and mount.get("Source") and is_local:
            names.append(mount["Source"])
    return names


def _hosts_by_slot(service_id: str, source: Source) -> dict[int, str]:
    """Return where each slot last had a container.

    Slots that were scaled away count only if no other is left.
    """
    hostnames = source.hostnames()
    tasks = [task for task in source.tasks if task.get("ServiceID") == service_id]
    wanted = {task.get("Slot", 0) for task in tasks if task.get("DesiredState") in ("ready", "running")}
    return {
        task.get("Slot", 0): hostnames[task["NodeID"]]
        for task in sorted(tasks, key=lambda task: task.get("CreatedAt", "").rstrip("Z"))
        if dig(task, "Status", "ContainerStatus", "ContainerID")
        and task.get("NodeID") in hostnames
        and (task.get("Slot", 0) in wanted or not wanted)
    }
