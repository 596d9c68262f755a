"""The Engine's networks of ours: making one, and finding what is connected to any of them.

What belongs here: calls about networks. What does not: what the port promises of them (engine.py).
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.adapters.docker.inspect_cache import InspectCache, list_containers
from swarmpy.ports import EngineError, EngineUnavailableError, ObservedContainer

NETWORK_DRIVER = "swarmpy"
"""The network driver's name: that of its socket in the Engine's plugin folder."""
NETWORK_LABEL = "io.swarmpy.network"


async def list_networks(client: DockerClient, **filters: str) -> list[Mapping[str, Any]]:
    """The Engine's networks that match: names match by their parts, too."""
    wanted = json.dumps({kind: [text] for kind, text in filters.items()})
    found: list[Mapping[str, Any]] = await client.request("GET", "/networks", query={"filters": wanted})
    return found


async def remove(client: DockerClient, network: str) -> None:
    """Remove it, by its id or name."""
    await client.request("DELETE", f"/networks/{network}")


async def ensure(
    client: DockerClient, name: str, network_id: str, config: Mapping[str, Any] | None = None
) -> None:
    """Have the network. Without `config` its addresses are ours (null IPAM), and arrive with each endpoint.
    Not to be asked by two at once."""

    async def find_matching() -> list[str]:
        found: list[tuple[str, str]] = []
        for entry in await list_networks(client, name=name):
            if entry["Name"] != name:
                continue  # the filter matches parts of names
            label = (entry.get("Labels") or {}).get(NETWORK_LABEL)
            if label == network_id:
                found.append((str(entry["Created"]), str(entry["Id"])))
                continue
            if label is not None:
                await _remove_stale(client, name, str(entry["Id"]))
                continue
            raise EngineError(
                f"this node's Engine has a network {name} of its own: remove or rename that one, so that "
                "the cluster's network can be there",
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
            with suppress(EngineError):  # it is in use: another one must go
                await remove(client, item)
                surplus -= 1


async def _load_config_network(client: DockerClient, name: str) -> dict[str, Any]:
    """The settings of a config-only network. They are copied, because the Engine allows no label of ours on a
    network with ConfigFrom."""
    for item in await list_networks(client, name=name):
        if item["Name"] == name and item.get("ConfigOnly"):
            return {key: item[key] for key in ("IPAM", "Options", "Internal", "EnableIPv6") if key in item}
    raise EngineError(
        f"configuration network {name} not found on this node: create it there with "
        "'docker network create --config-only'"
    )


async def _remove_stale(client: DockerClient, name: str, docker_id: str) -> None:
    """Remove the counterpart of a network that was removed from the cluster, for its namesake."""
    try:
        await remove(client, docker_id)
    except EngineUnavailableError:
        raise
    except EngineError as error:
        if error.missing:
            return
        raise EngineError(
            f"this node's Engine still has containers of a network {name} that is gone: the cluster's new "
            f"one takes its place when they have ended ({error})",
            conflict=True,
        ) from None


async def connected_containers(
    client: DockerClient, cache: InspectCache, without: str
) -> list[ObservedContainer]:
    """Containers on networks of ours that carry no such label. `looks` are whole: whose guest a container is
    stands in no listing."""
    names = [str(item["Name"]) for item in await list_networks(client, label=NETWORK_LABEL)]
    if not names:
        return []
    listed = [
        item
        for item in await list_containers(client, network=names)
        if without not in (item.get("Labels") or {})
    ]
    found = await cache.inspect_listed(client, listed)
    # The filter matches beginnings of ids, too.
    return [item for item in found if any(name in names for name, _ in item.networks)]
