"""Simulated `Projects`. A project's containers have Compose's labels, and no networks."""

import posixpath

from swarmpy.features.takeover.plan.order import stages
from swarmpy.model.objects import OldContainer, OldProject
from swarmpy.model.storage import bound_options
from swarmpy.model.streams.takeovers import Details, Found, FoundMount
from swarmpy.sim.fakes.containers import Container
from swarmpy.sim.fakes.dockerd import Dockerd
from swarmpy.sim.fakes.engine import SimEngine
from swarmpy.sim.fakes.volumes import VolumeStorage

GRACE_SECONDS = 10.0


def _label(container: Container, name: str) -> str:
    return container.labels.get(f"com.docker.compose.{name}", "")


def restart_policy(container: Container) -> str:
    """Return the name of a container's restart policy."""
    return str(container.config.get("HostConfig", {}).get("RestartPolicy", {}).get("Name", "no"))


class SimProjects:
    """Implements `Projects`."""

    def __init__(self, dockerd: Dockerd, storage: VolumeStorage) -> None:
        self._dockerd = dockerd
        self._engine = SimEngine(dockerd)
        self._storage = storage

    async def _members(self, name: str) -> list[Container]:
        dockerd = self._dockerd
        return await dockerd.request(
            lambda: [one for one in dockerd.all_containers if _label(one, "project") == name]
        )

    async def container_ids(self, name: str) -> set[str]:
        """Return the IDs of the project's containers."""
        return {one.id for one in await self._members(name)}

    async def inspect(self, name: str) -> Found:
        """Return the project."""
        members = await self._members(name)
        order = stages({_label(one, "service"): _label(one, "depends_on") for one in members})
        containers = (
            OldContainer(
                id=one.id,
                name=one.name,
                service=_label(one, "service"),
                stage=order[_label(one, "service")],
                is_running=one.state == "running",
                restart=restart_policy(one),
            )
            for one in members
        )
        details = {
            one.id: Details(
                env=dict(entry.split("=", 1) for entry in one.config.get("Env", ())),
                image=one.image,
                mounts=tuple(
                    FoundMount(source=mount["Source"], target=posixpath.normpath(mount["Target"]))
                    for mount in one.mounts
                ),
            )
            for one in members
        }
        return Found(project=OldProject(name=name, containers=tuple(containers)), details=details)

    async def bind_volume(self, name: str, folder: str) -> None:
        """Record the volume's options."""
        self._storage.options[name] = bound_options(folder)

    async def set_restart(self, container_id: str, policy: str, max_restarts: int = 0) -> None:
        """Store the policy. A simulated Engine restarts nothing."""

        def update() -> None:
            container = self._dockerd.find(container_id)
            host = {**container.config["HostConfig"], "RestartPolicy": {"Name": policy}}
            container.config = {**container.config, "HostConfig": host}

        await self._dockerd.request(update)

    async def stop(self, container_id: str) -> None:
        """Stop a container."""
        await self._engine.stop(container_id, GRACE_SECONDS)

    async def remove_network(self, name: str) -> None:
        """Do nothing."""

    async def create_networks(self, project: OldProject) -> None:
        """Do nothing."""

    async def has_other_network(self, project: OldProject) -> bool:
        """Return False."""
        return False

    async def reconnect(self, container: OldContainer, *, is_blocked: bool) -> None:
        """Do nothing."""

    async def start(self, container_id: str) -> None:
        """Start a container."""
        await self._engine.start(container_id)

    async def is_starting(self, container_id: str) -> bool:
        """Return whether the container's health check has no result yet."""
        return (await self._engine.inspect(container_id)).health == "starting"

    async def remove_unused(self, container_id: str) -> bool:
        """Remove a container unless it runs or has a restart policy."""
        container = self._dockerd.containers.get(container_id)
        if container is not None and (container.state == "running" or restart_policy(container) != "no"):
            return False
        await self._engine.remove(container_id, keep_volumes=True)
        return True
