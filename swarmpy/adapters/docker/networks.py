"""The Engine's local counterparts of cluster networks: creation, removal and connected containers."""

import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.adapters.docker.inspect_cache import InspectCache, list_containers
from swarmpy.ports import EngineError, EngineUnavailableError, ObservedContainer

NETWORK_DRIVER = "swarmpy"
"""The network driver's name, which is also its socket's name in the Engine's plugin directory."""
NETWORK_LABEL = "io.swarmpy.network"


async def list_networks(client: DockerClient, **filters: str) -> list[Mapping[str, Any]]:
    """Return the Engine's networks that match `filters`. The name filter also matches substrings."""
    wanted = json.dumps({kind: [text] for kind, text in filters.items()})
    found: list[Mapping[str, Any]] = await client.request("GET", "/networks", query={"filters": wanted})
    return found


async def remove(client: DockerClient, network: str) -> None:
    """Remove a network by ID or name."""
    await client.request("DELETE", f"/networks/{network}")


async def ensure(
    client: DockerClient, name: str, network_id: str, config: Mapping[str, Any] | None = None
) -> None:
    """Create the network if it is missing, and remove duplicates. Calls must not run concurrently.

    Without `config` it uses null IPAM: swarmpy supplies the addresses with each endpoint.
    """

    async def find_matching() -> list[str]:
        found: list[tuple[str, str]] = []
        for entry in await list_networks(client, name=name):
            if entry["Name"] != name:
                continue  # the filter matches substrings
            label = (entry.get("Labels") or {}).get(NETWORK_LABEL)
            if label == network_id:
                found.append((str(entry["Created"]), str(entry["Id"])))
                continue
            if label is not None:
                await _remove_stale(client, name, str(entry["Id"]))
                continue
            raise EngineError(
                f"this node's Engine already has a local network named {name}: remove or rename it so "
                "that the cluster network can be created",
                conflict=True,
            )
        return [key for _, key in sorted(found)]

    existing = await find_matching()
    if not existing:
        if config is not None and "ConfigFrom" in config:
            config = {
                "Driver": config["Driver"],
                **await _load_config_network(client, config["ConfigFrom"]["Network"]),
            }
        wanted = {
            "Name": name,
            **(config or {"Driver": NETWORK_DRIVER, "IPAM": {"Driver": "null"}}),
            "Labels": {NETWORK_LABEL: network_id},
            "CheckDuplicate": True,
        }
        await client.request("POST", "/networks/create", body=wanted)
    surplus = len(existing) - 1
    for item in reversed(existing):
        if surplus > 0:
            with suppress(EngineError):  # in use: remove another duplicate instead
                await remove(client, item)
                surplus -= 1


async def _load_config_network(client: DockerClient, name: str) -> dict[str, Any]:
    """Return the settings of a config-only network.

    They are copied because the Engine does not allow labels on a network with ConfigFrom.
    """
    for item in await list_networks(client, name=name):
        if item["Name"] == name and item.get("ConfigOnly"):
            return {key: item[key] for key in ("IPAM", "Options", "Internal", "EnableIPv6") if key in item}
    raise EngineError(
        f"configuration network {name} not found on this node: create it there with "
        "'docker network create --config-only'"
    )


async def _remove_stale(client: DockerClient, name: str, docker_id: str) -> None:
    """Remove the local counterpart of a deleted cluster network, so that its name can be reused."""
    try:
        await remove(client, docker_id)
    except EngineUnavailableError:
        raise
    except EngineError as error:
        if error.missing:
            return
        raise EngineError(
            f"this node's Engine still has containers on a deleted network named {name}: the new "
            f"cluster network will replace it when they have exited ({error})",
            conflict=True,
        ) from None


async def connected_containers(
    client: DockerClient, cache: InspectCache, without: str
) -> list[ObservedContainer]:
    """Return the containers on swarmpy networks that lack the label `without`.

    `cache` must have `always_inspect` set, because listings omit a standalone container's attachment details.
    """
    names = [str(item["Name"]) for item in await list_networks(client, label=NETWORK_LABEL)]
    if not names:
        return []
    listed = [
        item
        for item in await list_containers(client, network=names)
        if without not in (item.get("Labels") or {})
    ]
    found = await cache.inspect_listed(client, listed)
    # The network filter also matches ID prefixes.
    found = [item for item in found if any(name in names for name, _ in item.networks)]
    return [item for item in found if not _was_taken_over(item)]


def _was_taken_over(container: ObservedContainer) -> bool:
    """Return whether this is a stopped Compose container whose network has been replaced by a stack's.

    The stack's network has the same name as Compose's had, so the Engine lists the container on it.
    """
    is_composed = "com.docker.compose.config-hash" in container.labels
    return is_composed and container.state != "running" and not container.options
