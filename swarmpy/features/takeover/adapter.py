"""`EngineProjects`: finds Compose's containers by its labels, and controls them through the Engine's API."""

import asyncio
import hashlib
import json
import os
import posixpath
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from pathlib import Path
from typing import Any
from urllib.parse import quote

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.adapters.volumes.engine import create_volume
from swarmpy.features.takeover.plan.order import stages
from swarmpy.model.images import canonical_name, repository_of
from swarmpy.model.objects import OldContainer, OldProject
from swarmpy.model.project_mounts import below
from swarmpy.model.storage import bound_options, bound_path
from swarmpy.model.streams.takeovers import MAX_FOLDER_FILES, Details, Found, FoundMount, Neighbour
from swarmpy.plan.agent.tasks.container import TASK_LABEL
from swarmpy.plan.agent.tasks.layer_databases import candidates
from swarmpy.ports import EngineError

Json = dict[str, Any]
MAX_NAMED_FILES = 3
MAX_FOLDER_BYTES = 32 << 20
_DELETED = 2
_NO_NETWORK = "0" * 64
_INIT_PATHS = ("/sbin/docker-init", "/usr/sbin/docker-init")
"""Where the Engine mounts its own program, without listing that."""
_NETWORK_FIELDS = ("Name", "Driver", "Internal", "Attachable", "EnableIPv4", "EnableIPv6", "IPAM", "Options")
_ENDPOINT_FIELDS = ("Aliases", "IPAMConfig", "Links", "DriverOpts", "GwPriority")


def _label(labels: Mapping[str, str] | None, name: str) -> str:
    return (labels or {}).get(f"com.docker.compose.{name}", "")


def _is_member(item: Json, project: str) -> bool:
    """The project's label alone proves nothing, because a container inherits it from a built image."""
    labels = item.get("Labels")
    is_service = bool(_label(labels, "config-hash")) and _label(labels, "oneoff") != "True"
    return is_service and _label(labels, "project") == project


def _networks_of(item: Json) -> Json:
    return (item.get("NetworkSettings") or {}).get("Networks") or {}


def _variables(config: Json | None) -> dict[str, str]:
    return dict(entry.split("=", 1) for entry in (config or {}).get("Env") or () if "=" in entry)


def _selected(source: Json, fields: tuple[str, ...]) -> Json:
    return {name: source[name] for name in fields if source.get(name) is not None}


def _text(path: str) -> str:
    """Return a file's name in a form that can be sent, even if it is not UTF-8."""
    return os.fsencode(path).decode(errors="replace")


def _files_below(root: Path) -> Iterator[Path]:
    if not root.is_dir():
        yield root
    for directory, _, names in root.walk():
        yield from (directory / name for name in names)


def _contents(source: str) -> dict[str, str] | None:
    """Return the SHA-256 of a source's files, or None if it is large or has anything else. Blocks."""
    root = Path(source).resolve()
    found: dict[str, str] = {}
    size = 0
    try:
        for path in _files_below(root):
            size += path.lstat().st_size
            if size > MAX_FOLDER_BYTES or len(found) >= MAX_FOLDER_FILES:
                return None
            if not (path.is_symlink() or path.is_file()):
                return None
            data = os.fsencode(path.readlink()) if path.is_symlink() else path.read_bytes()
            found[_text(below(str(path), str(root)))] = hashlib.sha256(data).hexdigest()
    except OSError:
        return None
    return found


class EngineProjects:
    """Implements `Projects`. `databases` returns the SQLite databases outside a container's mounts."""

    def __init__(self, client: DockerClient, databases: Callable[[str], Awaitable[tuple[str, ...]]]) -> None:
        self._client = client
        self._databases = databases

    async def _list(self) -> list[Json]:
        listed: list[Json] = await self._client.request("GET", "/containers/json", query={"all": 1})
        return listed

    async def _get(self, kind: str, name: str, suffix: str = "") -> Json | None:
        try:
            found: Json = await self._client.request("GET", f"/{kind}/{quote(name, safe='/:@')}{suffix}")
        except EngineError as error:
            if not error.missing:
                raise
            return None
        return found

    async def container_ids(self, name: str) -> set[str]:
        """Return the IDs of the project's containers."""
        return {item["Id"] for item in await self._list() if _is_member(item, name)}

    async def inspect(self, name: str) -> Found:
        """Return the project."""
        listed = await self._list()
        keys = [item["Id"] for item in listed if _is_member(item, name)]
        members = [await self._client.request("GET", f"/containers/{key}/json") for key in keys]
        members.sort(key=lambda item: item["Name"])
        used = {network for item in members for network in _networks_of(item)}
        networks = {
            one["Name"]: json.dumps(_selected(one, (*_NETWORK_FIELDS, "Labels")))
            for one in await self._client.request("GET", "/networks")
            if _label(one.get("Labels"), "project") == name
        }
        labels = [item["Config"]["Labels"] for item in members]
        order = stages({_label(one, "service"): _label(one, "depends_on") for one in labels})
        containers = await asyncio.gather(*(self._container(item, order, networks) for item in members))
        details = {item["Id"]: await self._details(item) for item in members}
        directory = next((_label(one, "project.working_dir") for one in labels), "")
        written = {one.source for item in details.values() for one in item.mounts if one.is_writable}
        contents = {}
        for source in sorted(one for one in written if one == directory or below(one, directory)):
            if (files := await asyncio.to_thread(_contents, source)) is not None:
                contents[source] = files
        others = (item for item in listed if item["Id"] not in details)
        return Found(
            project=OldProject(
                name=name, directory=directory, containers=tuple(containers), networks=networks
            ),
            details=details,
            neighbours=tuple(filter(None, (_neighbour(item, name, used) for item in others))),
            contents=contents,
        )

    async def _container(self, item: Json, order: Mapping[str, int], own: Mapping[str, str]) -> OldContainer:
        service = _label(item["Config"]["Labels"], "service")
        policy = item["HostConfig"].get("RestartPolicy") or {}
        attached = ((name, one) for name, one in _networks_of(item).items() if name in own)
        return OldContainer(
            id=item["Id"],
            name=item["Name"].removeprefix("/"),
            service=service,
            stage=order[service],
            is_running=item["State"]["Running"],
            restart=policy.get("Name") or "no",
            max_restarts=policy.get("MaximumRetryCount", 0),
            endpoints={name: json.dumps(_selected(one, _ENDPOINT_FIELDS)) for name, one in attached},
            files=await self._own_files(item),
        )

    async def _own_files(self, item: Json) -> tuple[str, ...]:
        """Return some of the files outside the container's mounts. Caches and temporary files are none."""
        path = f"/containers/{item['Id']}/changes"
        changes = await self._client.request("GET", path, read_timeout=None, slow=True) or ()
        mounted = [*(mount["Destination"] for mount in item["Mounts"]), *_INIT_PATHS]
        deleted = [one["Path"] for one in changes if one["Kind"] == _DELETED]
        found = candidates({one["Path"] for one in changes}, (*mounted, *deleted))
        return tuple(found[:MAX_NAMED_FILES])

    async def _details(self, item: Json) -> Details:
        config = item["Config"]
        image = await self._get("images", item["Image"], "/json") or {}
        named = await self._get("images", config["Image"], "/json") or {}
        repository = repository_of(config["Image"])
        digests = [one for one in image.get("RepoDigests") or () if repository_of(one) == repository]
        directory = _label(config["Labels"], "project.working_dir") or "/"
        files = filter(None, _label(config["Labels"], "project.config_files").split(","))
        number = _label(config["Labels"], "container-number")
        bindings = (item["NetworkSettings"].get("Ports") or {}).items()
        ports = {
            (int(one["HostPort"]), key.partition("/")[2]) for key, found in bindings for one in found or ()
        }
        return Details(
            number=int(number) if number.isdecimal() else 1,
            is_restarting=item["State"]["Restarting"],
            compose_files=tuple(
                posixpath.relpath(posixpath.join(directory, one), directory) for one in files
            ),
            env=_variables(config),
            image_env=_variables(image.get("Config")),
            mounts=tuple([mount async for mount in self._mounts(item)]),
            ports=tuple(sorted(ports)),
            image=canonical_name(config["Image"]),
            digest=digests[-1].partition("@")[2] if digests else "",
            has_current_image=named.get("Id") == item["Image"],
            databases=await self._databases(item["Id"]),
        )

    async def _mounts(self, item: Json) -> AsyncIterator[FoundMount]:
        requested = item["HostConfig"].get("Mounts") or ()
        subpaths = {one["Target"]: (one.get("VolumeOptions") or {}).get("Subpath", "") for one in requested}
        for mount in (one for one in item["Mounts"] if one["Type"] in ("bind", "volume")):
            volume = await self._get("volumes", mount["Name"]) if mount["Type"] == "volume" else None
            yield FoundMount(
                source=mount.get("Name") or posixpath.normpath(mount["Source"]),
                target=posixpath.normpath(mount["Destination"]),
                is_writable=mount["RW"],
                subpath=subpaths.get(mount["Destination"], ""),
                folder=bound_path((volume or {}).get("Options") or {}),
            )

    async def bind_volume(self, name: str, folder: str) -> None:
        """Create a volume that is bound to the folder."""
        if not await asyncio.to_thread(os.path.isdir, folder):
            raise EngineError(f"{folder} is no folder: mount the folder that has it instead")
        await create_volume(self._client, name, {}, bound_options(folder))
        volume = await self._get("volumes", name) or {}
        if bound_path(volume.get("Options") or {}) != folder:
            raise EngineError(f"volume {name} exists, and would hide {folder}: see 'swarmpy volume ls'")

    async def set_restart(self, container_id: str, policy: str, max_restarts: int = 0) -> None:
        """Change a container's restart policy."""
        body = {"RestartPolicy": {"Name": policy, "MaximumRetryCount": max_restarts}}
        await self._client.request("POST", f"/containers/{container_id}/update", body=body)

    async def stop(self, container_id: str) -> None:
        """Stop a container."""
        await self._client.request("POST", f"/containers/{container_id}/stop", read_timeout=None, slow=True)

    async def remove_network(self, name: str) -> None:
        """Remove Compose's network. Its containers keep its ID, so that nothing can start them by mistake."""
        network = await self._get("networks", name)
        if network is not None and _label(network.get("Labels"), "project"):
            await self._client.request("DELETE", f"/networks/{network['Id']}")

    async def create_networks(self, project: OldProject) -> None:
        """Create the project's networks."""
        for name, text in project.networks.items():
            if await self._get("networks", name) is None:
                await self._create_network(json.loads(text))

    async def has_other_network(self, project: OldProject) -> bool:
        """Return whether the stack still has one of the networks' names."""
        found = [await self._get("networks", name) for name in project.networks]
        return any(_label(one.get("Labels"), "project") != project.name for one in found if one)

    async def _create_network(self, body: Json) -> None:
        """Keep its subnet, unless another network has taken that meanwhile."""
        try:
            await self._client.request("POST", "/networks/create", body=body)
        except EngineError:
            await self._client.request("POST", "/networks/create", body=body | {"IPAM": {}})

    async def reconnect(self, container: OldContainer, *, is_blocked: bool) -> None:
        """Replace a stopped container's endpoints. The Engine goes by a network's ID if it has one."""
        item = await self._client.request("GET", f"/containers/{container.id}/json")
        if item["State"]["Running"]:
            return
        for name, settings in container.endpoints.items():
            body: Json = {"Container": container.id}
            if name in _networks_of(item):
                await self._client.request(
                    "POST", f"/networks/{name}/disconnect", body=body | {"Force": True}
                )
            body["EndpointConfig"] = {"NetworkID": _NO_NETWORK} if is_blocked else json.loads(settings)
            await self._client.request("POST", f"/networks/{name}/connect", body=body)

    async def start(self, container_id: str) -> None:
        """Start a container."""
        await self._client.request("POST", f"/containers/{container_id}/start")

    async def is_starting(self, container_id: str) -> bool:
        """Return whether the container's health check has no result yet."""
        state = (await self._client.request("GET", f"/containers/{container_id}/json"))["State"]
        return bool(state["Running"] and (state.get("Health") or {}).get("Status") == "starting")

    async def remove_unused(self, container_id: str) -> bool:
        """Remove a container that nobody has a use for."""
        item = await self._get("containers", container_id, "/json")
        if item is None:
            return True
        policy = (item["HostConfig"].get("RestartPolicy") or {}).get("Name") or "no"
        if item["State"]["Running"] or policy != "no" or await self._own_files(item):
            return False
        await self._client.request("DELETE", f"/containers/{container_id}")
        return True


def _neighbour(item: Json, project: str, used: set[str]) -> Neighbour | None:
    labels = item.get("Labels") or {}
    other = _label(labels, "project") if _label(labels, "config-hash") else ""
    if TASK_LABEL in labels or (other == project and item["State"] != "running"):
        return None
    ports = {one["PublicPort"] for one in item.get("Ports") or () if one.get("PublicPort")}
    shared = (used - {"bridge", "host", "none"}).intersection(_networks_of(item))
    if not (ports or shared or other == project):
        return None
    name = item["Names"][0].removeprefix("/") if item.get("Names") else item["Id"]
    return Neighbour(name=name, project=other, ports=tuple(sorted(ports)), networks=tuple(sorted(shared)))
