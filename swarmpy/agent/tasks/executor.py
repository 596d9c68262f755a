"""Execution of Engine actions, with limits on their concurrency."""

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from swarmpy.agent.devices import DeviceGrants
from swarmpy.agent.limiter import MAX_HOLD_TIME, ConcurrencyLimiter
from swarmpy.agent.network.engine_networks import EngineNetworks
from swarmpy.agent.tasks.hooks import TaskHooks
from swarmpy.agent.tasks.hostnames import StoredHostnames
from swarmpy.agent.tasks.image_supply import ImageSupply
from swarmpy.model.streams.volumes import LocalVolume, MarkParams
from swarmpy.plan.agent.tasks import publishing
from swarmpy.plan.agent.tasks.container import CLUSTER_LABEL, ContainerError, on_private_networks
from swarmpy.plan.agent.tasks.model import Create, Pull, Remove, Start, Stop, TakeOver
from swarmpy.plan.agent.tasks.mounts import Mounts, MountSources, with_mounts
from swarmpy.plan.devices import device_paths
from swarmpy.plan.volumes.definitions import is_recreated
from swarmpy.ports import (
    Engine,
    EngineError,
    NameConflictError,
    Sockets,
    TaskMounts,
    VolumeError,
    Volumes,
)
from swarmpy.ports.volumes import ImagePath

logger = logging.getLogger(__name__)

MAX_CONCURRENT_STARTS = 2
"""Roughly the core count of a small host. More concurrency only slows every start."""
MAX_CONCURRENT_CREATES = 1
"""Creates have their own limiter, so that a hung create never blocks a start."""
CREATE_MAX_HOLD = 10.0
"""Maximum seconds for which one create blocks the next, for example while a volume is populated."""
CREATE_YIELD_TIMEOUT = 5.0
"""Maximum seconds for which a create yields to queued starts.

Both compete for CPU, and the first containers should run early. Only hung starts take longer than this.
"""


class AlreadyCreatedError(Exception):
    """The container exists, or is being created, as the result of an earlier abandoned request."""


class MissingVolumesError(Exception):
    """Volumes that a container expects do not exist."""

    def __init__(self, names: tuple[str, ...]) -> None:
        super().__init__(", ".join(names))
        self.names = names


class VolumeInUseError(Exception):
    """Other tasks' containers refer to a volume that must be created again."""

    def __init__(self, container_ids: frozenset[str]) -> None:
        super().__init__(", ".join(sorted(container_ids)))
        self.container_ids = container_ids


class TaskExecutor:
    """Executes a task's Engine actions. `networks` creates the Engine networks that a container needs."""

    def __init__(
        self,
        engine: Engine,
        networks: EngineNetworks,
        sockets: Sockets,
        mounts: TaskMounts,
        on_progress: Callable[[str, str], None] = lambda _task_id, _message: None,
        *,
        devices: DeviceGrants,
        volumes: Volumes | None = None,
        hooks: Sequence[TaskHooks] = (),
    ) -> None:
        self._devices = devices
        self._volumes = volumes
        self.hostnames = StoredHostnames(volumes) if volumes else None
        self._mounts = mounts
        self._on_progress = on_progress
        self._engine = engine
        self._networks = networks
        self._sockets = sockets
        self.images = ImageSupply(engine, hooks)
        self._hooks = hooks
        self._creates = ConcurrencyLimiter(MAX_CONCURRENT_CREATES, CREATE_MAX_HOLD)
        self._starts = ConcurrencyLimiter(MAX_CONCURRENT_STARTS)
        self._untried: set[str] = set()
        """IDs of the containers that this process has created or taken over, and not yet tried to start."""
        self.stalled_creates: set[str] = set()
        """IDs of tasks whose create is slow. It can hang indefinitely if a volume's server is down."""

    async def execute(self, action: Pull | Create | TakeOver | Start | Stop | Remove) -> str:
        """Execute `action` and return the ID of the container that it creates, the name of the image that it
        pulls, or "".

        Raises EngineError, AlreadyCreatedError, MissingVolumesError or VolumeInUseError.
        """
        match action:
            case Pull():
                progress = partial(self._on_progress, action.key)
                return await self.images.provide(action.image, action.auth, action.copy_key, progress)
            case Create():
                async with self._creates.acquire():
                    with suppress(TimeoutError):
                        async with asyncio.timeout(CREATE_YIELD_TIMEOUT), self._starts.acquire():
                            pass  # no earlier start is still queued
                    return await self._create(action)
            case TakeOver():
                await self._take_over(action)
            case Start():
                if await self._needs_start(action):
                    await self._start(action)
            case Stop():
                await self._engine.stop(action.container_id, action.grace)
            case Remove():
                await self._remove(action)
        return ""

    async def _take_over(self, action: TakeOver) -> None:
        """Prepare an earlier task's exited container to be started again by this task.

        The container is renamed last. So a container that has the new name has its new network connections
        too.
        """
        container = await self._engine.inspect(action.container_id)
        if container.state != "exited":
            raise EngineError(f"the container is {container.state}")
        granted = await self._devices.grant({"HostConfig": {}}, action.devices)
        if device_paths(granted["HostConfig"]) != container.devices:  # a reboot may number them differently
            raise EngineError("its devices have other paths now")
        if action.hostname and self.hostnames:
            wanted = await self.hostnames.find(action.hostname)
            if wanted != container.hostname:
                raise EngineError(f"its data was replaced with that of the hostname {wanted}")
        if self._volumes is not None:
            await _create_scratch_folders(self._volumes, action.scratch_folders)
        for connection in action.connections:
            await self._networks.ensure(connection)
        if action.connections:  # otherwise it is on one of the Engine's own networks
            for network, _ in container.networks:
                await self._engine.disconnect(container.id, network)
        for connection in action.connections:
            await self._engine.connect(
                container.id, connection.network, connection.options, connection.aliases
            )
        if action.bridge is not None and container.error and not container.networks:
            # Engine 29 has disconnected the container after its failed start.
            await self._engine.connect(container.id, "bridge", action.bridge)
        if container.name != action.name:  # the reply to an earlier request may have been lost
            await self._engine.rename(container.id, action.name)
        self._untried.add(container.id)  # if the container has an error, that is from an earlier task's start

    async def _start(self, action: Start) -> None:
        await self._mark_volumes(action.marks)
        await self._update_image_files(action)
        async with self._starts.acquire():
            if action.mounts is not None:
                await self._complete_mounts(action, action.mounts)
            for hook in self._hooks:
                hook.check_start(action)
            await self._engine.start(action.container_id)

    async def _update_image_files(self, action: Start) -> None:
        """Bring the image's files in the task's volumes up to date.

        If that fails, the task fails too, because it would otherwise run old code.
        """
        followed = action.followed
        if self._volumes is None or not (action.kept or followed.volumes):
            return
        image_id = (await self._engine.inspect(action.container_id)).image_id
        try:
            if folders := action.folders:
                for path, name in folders.volumes:
                    await self._volumes.copy_folder(name, ImagePath(image_id, path), folders.container_id)
            for path, name in action.kept:
                await self._volumes.update_image_files(name, ImagePath(image_id, path))
            for path, name in followed.volumes:
                files_of = ImagePath(image_id, path, followed.owner)
                await self._volumes.update_image_files(name, files_of, removes=followed.rivals is not None)
        except VolumeError as error:
            raise EngineError(str(error)) from None

    async def _needs_start(self, action: Start) -> bool:
        """Return whether the container must still be started.

        The result is False if a container that was taken over has run since the last listing.

        Raises EngineError with `conflict` if an earlier start has failed unnoticed, because the reply was
        lost or went to an earlier daemon. Engine 29 would start such a container without its networks.
        """
        if action.container_id in self._untried:
            self._untried.remove(action.container_id)
            return True
        container = await self._engine.inspect(action.container_id)
        if container.error:
            raise EngineError(container.error, conflict=True)
        if action.reuse is None:
            return True
        return container.state == "exited" and container.finished_at == action.reuse.finished_at

    async def _remove(self, action: Remove) -> None:
        self._untried.discard(action.container_id)
        for hook in self._hooks:
            await hook.before_removal(action)
        if not action.kept:
            await self._engine.remove(action.container_id)
            return
        await self._mark_volumes(action.kept)
        await self._engine.remove(action.container_id, keep_volumes=True)
        if self._volumes is None:
            return
        for name in action.discarded:
            # The volume may still be in use. The Engine ignores that too when it removes a container.
            with suppress(EngineError):
                await self._volumes.remove(name)
        for item in (item for item in action.kept if item.mark.until):
            with suppress(EngineError, VolumeError):
                if await self._volumes.has_spare_room(item.name):
                    logger.info("volume stays for a week: volume=%s task=%s", item.name, action.key)
                else:  # a crash loop would fill the disk
                    await self._volumes.remove(item.name)
                    logger.warning(
                        "volume removed, disk nearly full: volume=%s task=%s", item.name, action.key
                    )

    async def _mark_volumes(self, marks: tuple[MarkParams, ...]) -> None:
        """Write the volumes' marks. A failure is only logged, because a task can start without them."""
        for item in marks:
            try:
                if self._volumes is not None:
                    await self._volumes.write_mark(item.name, item.mark)
            except (EngineError, VolumeError) as error:
                logger.warning("cannot mark a volume: volume=%s error=%s", item.name, error)

    async def _create(self, action: Create) -> str:
        """Create the container and connect its remaining networks; the create request takes only one.

        If a connection fails, the container is removed so that the next attempt starts clean.
        """
        config = await self._devices.grant(await self._resolve_interfaces(action.config), action.devices)
        for hook in self._hooks:
            config = await hook.amend_container(action, config)
        if action.mounts is not None:
            config = with_mounts(config, action.mounts, await self._prepare_mounts(action.key, action.mounts))
        if self._volumes is not None:
            await _prepare_storage(self._volumes, action)
        connections = action.connections
        if action.hostname and self.hostnames:
            config = {**config, "Hostname": await self.hostnames.find(action.hostname)}
            if config["Hostname"] != action.hostname.derived:
                config, connections = on_private_networks(action.key, config, connections)
        for connection in connections:
            await self._networks.ensure(connection)
        stall_timer = asyncio.get_running_loop().call_later(
            MAX_HOLD_TIME, self.stalled_creates.add, action.key
        )
        try:
            container_id = await self._engine.create(action.name, config)
        except NameConflictError as error:
            if await self._is_own_container(action):
                raise AlreadyCreatedError(str(error)) from None
            raise
        finally:
            stall_timer.cancel()
            self.stalled_creates.discard(action.key)
        try:
            for connection in connections[1:]:
                await self._engine.connect(
                    container_id, connection.network, connection.options, connection.aliases
                )
        except EngineError:
            await self._engine.remove(container_id)
            raise
        self._untried.add(container_id)
        return container_id

    async def _prepare_mounts(self, task_id: str, mounts: Mounts) -> MountSources:
        try:
            return await self._mounts.prepare(task_id, mounts)
        except OSError as error:
            raise EngineError(f"cannot set up the task's secrets, configs or API socket: {error}") from None

    async def _complete_mounts(self, action: Start, mounts: Mounts) -> None:
        """Prepare the mounts again, now that all of the container's volumes exist, including its image's."""
        if mounts.bundles:
            declared = (await self._engine.inspect(action.container_id)).image_volumes
            mounts = replace(mounts, mount_points=(*mounts.mount_points, *((path, "") for path in declared)))
        sources = await self._prepare_mounts(action.first_task_id or action.key, mounts)
        if self._volumes is None:
            return
        try:
            for folders in mounts.folders:
                await self._volumes.create_folders(folders)
            for link in mounts.databases:
                await self._volumes.link_database(action.container_id, link, mounts.supplied(sources))
        except VolumeError as error:
            raise EngineError(str(error)) from None

    async def _is_own_container(self, action: Create) -> bool:
        """Return whether the conflicting name belongs to the task's own container.

        A request abandoned by this or a previous run of the agent may still have succeeded; the next poll
        finds the container. While the Engine populates new volumes, which can take minutes, the name is taken
        but no container is listed.
        """
        expected: Any = action.config["Labels"]
        try:
            found = await self._engine.inspect(action.name)
            return found.task_id == action.key and found.labels.get(CLUSTER_LABEL) == expected[CLUSTER_LABEL]
        except EngineError:
            return True  # still being created, or unknown: retry after the next poll

    async def _resolve_interfaces(self, config: Mapping[str, Any]) -> Mapping[str, Any]:
        """Replace interface names in port bindings with their current addresses, as the Engine requires."""
        if not (names := publishing.named_interfaces(config)):
            return config
        try:
            return publishing.bind_to_addresses(config, await self._sockets.addresses(names))
        except ContainerError as error:
            raise EngineError(str(error)) from None


async def _prepare_storage(volumes: Volumes, action: Create) -> None:
    """Prepare the node's volumes and folders for a new container.

    Raises MissingVolumesError if a volume that the task expects is gone. Removes the volumes that must be
    created again with other options, and creates the scratch folders.
    """
    if gone := [name for name in action.expected_volumes if not await volumes.exists(name)]:
        raise MissingVolumesError(tuple(gone))
    for wanted in action.definitions:
        for volume in await volumes.find(wanted.name):
            if is_recreated(volume, wanted):
                await _remove_outdated(volumes, volume)
    await _create_scratch_folders(volumes, action.scratch_folders)


async def _create_scratch_folders(volumes: Volumes, paths: tuple[str, ...]) -> None:
    try:
        for path in paths:
            await volumes.create_scratch_folder(path)
    except VolumeError as error:
        raise EngineError(str(error)) from None


async def _remove_outdated(volumes: Volumes, volume: LocalVolume) -> None:
    if standalone := [item.name for item in volume.containers if not item.task_id]:
        raise EngineError(
            f"volume {volume.name} cannot get its new options while container {standalone[0]} mounts it: "
            "remove that container"
        )
    if volume.containers:
        raise VolumeInUseError(frozenset(item.id for item in volume.containers))
    await volumes.remove(volume.name)
    logger.info("volume removed, to be created with other options: volume=%s", volume.name)
