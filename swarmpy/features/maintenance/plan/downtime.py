"""What a reboot takes down, from a node's tasks and from the doctor's simulation of its loss."""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass

from swarmpy.features.maintenance.plan.cluster import Cluster, Json, Node
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.network import fixed
from swarmpy.model.reasons import ProblemReason
from swarmpy.model.storage import is_node_local


@dataclass(frozen=True, slots=True)
class Workload:
    """What runs on one node. `specs` has the specs by service ID, and `findings` is from the doctor."""

    tasks: Sequence[Json]
    specs: dict[str, Json]
    findings: Sequence[Json]
    replicated: Collection[str] = ()
    """The volumes that have two current copies, and so switch to another node."""

    @property
    def with_data(self) -> set[str]:
        """The IDs of the services whose tasks mount a volume that only this node has."""
        return {
            task["ServiceID"]
            for task in self.tasks
            for mount in _mounts(task["Spec"])
            if _is_local(mount) and mount["Source"] not in self.replicated
        }


def with_two_copies(volumes: Iterable[Json]) -> set[str]:
    """Return the names of the volumes with two current copies, from the API's list of volumes."""
    counts = Counter(row["name"] for row in volumes if (row.get("replica") or {}).get("state") == "current")
    return {name for name, count in counts.items() if count > 1}


def copies_on(volumes: Iterable[Json], node_id: str) -> set[str]:
    """Return the names of the replicated volumes that have a copy on the node."""
    in_use = (row for row in volumes if (row.get("replica") or {}).get("role"))
    return {row["name"] for row in in_use if row["node"]["id"] == node_id}


def paired_with(volumes: Sequence[Json], cluster: Cluster, node_id: str) -> set[str]:
    """Return the node's replicated volumes that can catch up, because their other node is Ready."""
    others = [key for key, node in cluster.nodes.items() if key != node_id and not node.fault]
    return copies_on(volumes, node_id) & {name for key in others for name in copies_on(volumes, key)}


def _mounts(template: Json) -> list[Json]:
    return list(template["ContainerSpec"].get("Mounts") or ())


def _is_local(mount: Json) -> bool:
    driver = (mount.get("VolumeOptions") or {}).get("DriverConfig") or {}
    is_named = mount.get("Type", "volume") in ("", "volume") and bool(mount.get("Source"))
    return is_named and is_node_local(driver.get("Name") or "local", driver.get("Options") or {})


def availability_for(cluster: Cluster, node: Node) -> str:
    """Return the availability for a reboot: one that moves tasks off the node, but no volume."""
    others = (item for item in cluster.nodes.values() if item.id != node.id)
    if node.availability == "drain" or not any(item.availability == "active" for item in others):
        return node.availability
    return "pause"


def outages(cluster: Cluster, node: Node, workload: Workload, *, move_volumes: bool) -> dict[str, str]:
    """Return why the reboot takes services down, by their names."""
    found = {
        item["name"]: item["detail"]
        for item in workload.findings
        if item["reason"] == ProblemReason.STAYS_DOWN
    }
    is_alone = all(item.id == node.id or item.availability != "active" for item in cluster.nodes.values())
    for key, count in Counter(task["ServiceID"] for task in workload.tasks).items():
        service, spec = cluster.services.get(key), workload.specs.get(key)
        if service is None or spec is None or count < service.running:
            continue
        if key in workload.with_data:
            found[service.name] = "its volume is moved" if move_volumes else f"its data is on {node.name}"
        elif is_alone or "Global" in spec.get("Mode", {}):
            found.setdefault(service.name, "no other node runs it")
        elif _stops_first(spec, count):
            found.setdefault(service.name, "it stops before it starts on another node")
        elif (spec["TaskTemplate"].get("Placement") or {}).get("Constraints") and _is_unsimulated(workload):
            found.setdefault(service.name, "its constraints may allow no other node")
    return found


def _is_unsimulated(workload: Workload) -> bool:
    return any(item["reason"] == ProblemReason.LOSES_QUORUM for item in workload.findings)


def _stops_first(spec: Json, count: int) -> bool:
    """Return whether a move stops all `count` tasks before a replacement runs."""
    config, template = spec.get("UpdateConfig") or {}, spec["TaskTemplate"]
    if (template.get("RestartPolicy") or {}).get("Condition") == "none":
        return True
    if any(fixed.addresses(one.get("DriverOpts") or {}) for one in template.get("Networks") or ()):
        return True
    may_overlap = ROUTES_LABEL in (spec.get("Labels") or {}) and all(
        mount.get("ReadOnly") or mount.get("Type") == "tmpfs" for mount in _mounts(template)
    )
    if (config.get("Order") or ("start-first" if may_overlap else "")) == "start-first":
        return False
    return (config.get("Parallelism", 1) or count) >= count


def losses(findings: Iterable[Json]) -> Iterator[str]:
    """Describe what the doctor says of a node that does not come back."""
    for item in findings:
        yield f"{item['name']}: {item['label'][:1].lower()}{item['label'][1:]}"
