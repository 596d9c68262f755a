"""An operator who changes databases at random, and never asks for their data to be given up."""

import json
import random
from collections.abc import Awaitable, Callable
from typing import Any

from swarmpy.api.volumes.moves import VolumeMoves
from swarmpy.api.volumes.operations import VolumeOperations
from swarmpy.model.commands import CreateService, RemoveService, RestartService, UpdateNode, UpdateService
from swarmpy.model.ids import random_id
from swarmpy.model.objects import Service
from swarmpy.ports import ControlPlane
from swarmpy.state.cluster_state import ClusterState

_NFS = {
    "DriverConfig": {"Name": "local", "Options": {"type": "nfs", "o": "addr=192.0.2.9", "device": ":/db"}}
}
APPLICATIONS: dict[str, tuple[list[dict[str, Any]], int]] = {
    "db": ([{"Source": "data", "Target": "/data"}, {"Source": "wal", "Target": "/wal"}], 1),
    "shards": ([{"Source": "shard-{{.Task.Slot}}", "Target": "/data"}], 3),
    "anonymous": ([{"Target": "/data"}], 2),
    "reader": ([{"Source": "data", "Target": "/data", "ReadOnly": True}], 2),
    "postgis": ([], 1),
    "mysql": ([{"Type": "bind", "Source": "/srv/mysql", "Target": "/data"}], 1),
    "mariadb": ([{"Source": "share", "Target": "/data", "VolumeOptions": _NFS}], 1),
}
"""The mounts and the most replicas of each application, which is also the name of its image. The image
`postgis` declares a `VOLUME`.
"""

Operation = Callable[[ControlPlane, ClusterState], Awaitable[None]]


def services_of(state: ClusterState, application: str) -> list[Service]:
    """Return the services that run an application. There are two in the middle of a rename."""
    return [item for item in state.services if item.name.partition("-")[0] == application]


async def _ignore(_event: dict[str, Any]) -> None:
    """Drop a progress event."""


class DatabaseOperator:
    """The simulated operator of the databases.

    Each operation raises ClusterError if it is refused or the cluster is unavailable.
    """

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self.operations: list[Operation] = [
            self.deploy,
            self.deploy,
            self.restart,
            self.roll_back,
            self.exclude_node,
            self.rename,
            self.remove_service,
            self.set_availability,
            self.set_availability,
            self.move,
            self.remove_volume,
        ]

    def _new_id(self) -> str:
        return random_id(self._rng.randbytes)

    def _spec(self, name: str, replicas: int) -> str:
        application = name.partition("-")[0]
        rng = self._rng
        container = {"Image": f"{application}:{rng.randint(1, 3)}", "Mounts": APPLICATIONS[application][0]}
        # With start-first, each task asks for a volume of its own from the image.
        order = rng.choice(("stop-first", "start-first")) if container["Mounts"] else "stop-first"
        return json.dumps(
            {
                "Name": name,
                "TaskTemplate": {"ContainerSpec": container},
                "Mode": {"Replicated": {"Replicas": replicas}},
                "UpdateConfig": {"Order": order},
            }
        )

    async def deploy(self, control: ControlPlane, state: ClusterState, application: str = "") -> None:
        """Create, update or scale an application, or give `application` all its replicas."""
        chosen = application or self._rng.choice(sorted(APPLICATIONS))
        most = APPLICATIONS[chosen][1]
        replicas = most if application else self._rng.choice([most, *range(most + 1)])
        if not (found := services_of(state, chosen)):
            await control.submit(CreateService(id=self._new_id(), spec=self._spec(chosen, replicas)))
            return
        service, *renamed = found
        for other in renamed:
            await control.submit(RemoveService(service=other.id))
        spec = self._spec(service.name, replicas)
        await control.submit(UpdateService(service=service.id, version=service.version, spec=spec))

    def _choose(self, state: ClusterState) -> list[Service]:
        return services_of(state, self._rng.choice(sorted(APPLICATIONS)))

    async def restart(self, control: ControlPlane, state: ClusterState) -> None:
        """Replace an application's tasks."""
        for service in self._choose(state):
            await control.submit(RestartService(service=service.id))

    async def roll_back(self, control: ControlPlane, state: ClusterState) -> None:
        """Return an application to its previous spec."""
        for item in self._choose(state):
            await control.submit(
                UpdateService(service=item.id, version=item.version, spec=item.spec, rollback="previous")
            )

    async def exclude_node(self, control: ControlPlane, state: ClusterState) -> None:
        """Add a constraint that sends an application's first task away, until the next deployment."""
        for service in self._choose(state):
            if nodes := [task.node_id for task in state.tasks_of(service.id) if task.is_healthy]:
                spec = json.loads(service.spec)
                spec["TaskTemplate"]["Placement"] = {"Constraints": [f"node.id!={nodes[0]}"]}
                text = json.dumps(spec)
                await control.submit(UpdateService(service=service.id, version=service.version, spec=text))

    async def rename(self, control: ControlPlane, state: ClusterState) -> None:
        """Create a service under another name, and then perhaps remove the old one."""
        application = self._rng.choice(("db", "shards"))
        spec = self._spec(f"{application}-{self._rng.randrange(3)}", APPLICATIONS[application][1])
        await control.submit(CreateService(id=self._new_id(), spec=spec))
        if self._rng.random() < 0.7:
            for old in services_of(state, application):
                await control.submit(RemoveService(service=old.id))

    async def remove_service(self, control: ControlPlane, state: ClusterState) -> None:
        """Remove an application's service. Its data stays for the next deployment."""
        for service in self._choose(state):
            await control.submit(RemoveService(service=service.id))

    async def set_availability(self, control: ControlPlane, state: ClusterState, *, to: str = "") -> None:
        """Drain, pause or activate a node, or set all nodes `to` an availability."""
        nodes = state.nodes if to else [self._rng.choice(list(state.nodes))]
        for node in nodes:
            chosen = (
                self._rng.choice(("drain", "drain", "pause")) if node.view.availability == "active" else ""
            )
            spec = json.dumps(json.loads(node.spec) | {"Availability": to or chosen or "active"})
            await control.submit(UpdateNode(node=node.id, version=node.version, spec=spec))

    async def move(self, control: ControlPlane, state: ClusterState) -> None:
        """Move a volume that is in use to any node."""
        if volumes := [item for item in state.volumes if item.users and item.node_id in state.nodes]:
            volume = self._rng.choice(volumes)
            target = self._rng.choice(list(state.nodes))
            await VolumeMoves(control, self._new_id, _ignore).move(
                volume.name, state.nodes[volume.node_id], target
            )

    async def remove_volume(self, control: ControlPlane, state: ClusterState) -> None:
        """Try to remove any volume, without --force."""
        if volumes := [item for item in state.volumes if item.node_id in state.nodes]:
            volume = self._rng.choice(volumes)
            await VolumeOperations(control, self._new_id, _ignore).remove(
                volume.name, state.nodes[volume.node_id]
            )
