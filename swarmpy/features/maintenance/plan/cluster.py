"""The cluster as the commands see it, read from `/swarmpy/v1/summary`."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from swarmpy.host.versions import FIRST_RELEASE
from swarmpy.model.labels import reboot

Json = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class Node:
    """One node. `manager` is leader, reachable or unreachable, or "" for a worker."""

    id: str
    name: str
    address: str = ""
    manager: str = ""
    state: str = "ready"
    availability: str = "active"
    problem: str = ""
    version: str = ""
    reboot: reboot.Reboot | None = None
    too_old: bool = False
    """The leader refuses its version, so it is down until it is upgraded."""

    @property
    def is_absent_worker(self) -> bool:
        """Whether it is a worker that is down, for which an upgrade of the cluster does not wait."""
        return self.state == "down" and not self.manager

    @property
    def fault(self) -> str:
        """Why the node is not ready, or "" if it is."""
        if self.state != "ready":
            return f"it is {self.state}"
        return self.problem or ("the other managers cannot reach it" if self.manager == "unreachable" else "")


@dataclass(frozen=True, slots=True)
class Service:
    """A service that is no job."""

    id: str
    name: str
    running: int
    total: int
    volume_wait: str = ""


@dataclass(frozen=True, slots=True)
class Cluster:
    """The nodes and services by ID, at the cluster time `now` (ns)."""

    now: int
    nodes: Mapping[str, Node]
    services: Mapping[str, Service]

    @property
    def managers(self) -> list[Node]:
        """The Raft members."""
        return [node for node in self.nodes.values() if node.manager]

    def is_upgraded_to(self, version: str) -> bool:
        """Return whether the cluster may already use what is new in the version."""
        return all(node.version == version or node.is_absent_worker for node in self.nodes.values())


def from_summary(summary: Json) -> Cluster:
    """Convert the API's reply."""
    nodes = {
        key: Node(
            id=key,
            name=row["name"],
            address=row["address"],
            manager=row["manager"],
            state=row["state"],
            availability=row["availability"],
            problem=row["problem"],
            version=row["swarmpy_version"] or FIRST_RELEASE,
            reboot=reboot.parse(row["labels"].get(reboot.LABEL, "")),
            too_old=row.get("too_old", False),
        )
        for key, row in summary["nodes"].items()
    }
    services = {
        key: Service(key, row["name"], row["running"], row["total"], row["volume_wait"])
        for key, row in summary["services"].items()
        if not row["job"]
    }
    return Cluster(summary["at"], nodes, services)
