"""The Engine's networks of ours: making one, and finding what is connected to any of them.

What belongs here: calls about networks. What does not: what the port promises of them (engine.py).
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from swarmpy.adapters.docker.client import Calls
from swarmpy.adapters.docker.inspect_cache import Looks, listing
from swarmpy.ports import ContainerSeen, EngineError, EngineGoneError

NETWORK_DRIVER = "swarmpy"
"""The network driver's name: that of its socket in the Engine's plugin folder."""
NETWORK_LABEL = "io.swarmpy.network"


async def known(calls: Calls, **filters: str) -> list[Mapping[str, Any]]:
    """The Engine's networks that match: names match by their parts, too."""
    wanted = json.dumps({kind: [text] for kind, text in filters.items()})
    found: list[Mapping[str, Any]] = await calls.ask("GET", "/networks", query={"filters": wanted})
    return found


async def remove(calls: Calls, network: str) -> None:
    """Remove it, by its id or name."""
    await calls.ask("DELETE", f"/networks/{network}")


async def ensure(calls: Calls, name: str, network_id: str, config: Mapping[str, Any] | None = None) -> None:
    """Have the network. Without `config` its addresses are ours (null IPAM), and arrive with each endpoint.
    Not to be asked by two at once."""

    async def ours() -> list[str]:
        found: list[tuple[str, str]] = []
        for one in await known(calls, name=name):
            if one["Name"] != name:
                continue  # the filter matches parts of names
            label = (one.get("Labels") or {}).get(NETWORK_LABEL)
            if label == network_id:
                found.append((str(one["Created"]), str(one["Id"])))
                continue
            if label is not None:
                await _give_way(calls, name, str(one["Id"]))
                continue
            raise EngineError(
                f"this node's Engine has a network {name} of its own: remove or rename that one, so that "
                "the cluster's network can be there",
                conflict=True,
            )
        return [key for _, key in sorted(found)]

    there = await ours()
    if not there:
        if config is not None and "ConfigFrom" in config:
            config = {
                "Driver": config["Driver"],
                **await _configuration(calls, config["ConfigFrom"]["Network"]),
            }
        wanted = {
            "Name": name,
            **(config or {"Driver": NETWORK_DRIVER, "IPAM": {"Driver": "null"}}),
            "Labels": {NETWORK_LABEL: network_id},
            "CheckDuplicate": True,
        }
        await calls.ask("POST", "/networks/create", body=wanted)
    surplus = len(there) - 1
    for one in reversed(there):
        if surplus > 0:
            with suppress(EngineError):  # it is in use: another one must go
                await remove(calls, one)
                surplus -= 1


async def _configuration(calls: Calls, name: str) -> dict[str, Any]:
    """The settings of a config-only network. They are copied, because the Engine allows no label of ours on a
    network with ConfigFrom."""
    for one in await known(calls, name=name):
        if one["Name"] == name and one.get("ConfigOnly"):
            return {key: one[key] for key in ("IPAM", "Options", "Internal", "EnableIPv6") if key in one}
    raise EngineError(
        f"configuration network {name} not found on this node: create it there with "
        "'docker network create --config-only'"
    )


async def _give_way(calls: Calls, name: str, key: str) -> None:
    """Remove the counterpart of a network that was removed from the cluster, for its namesake."""
    try:
        await remove(calls, key)
    except EngineGoneError:
        raise
    except EngineError as error:
        if error.missing:
            return
        raise EngineError(
            f"this node's Engine still has containers of a network {name} that is gone: the cluster's new "
            f"one takes its place when they have ended ({error})",
            conflict=True,
        ) from None


async def connected(calls: Calls, looks: Looks, without: str) -> list[ContainerSeen]:
    """Containers on networks of ours that carry no such label. `looks` are whole: whose guest a container is
    stands in no listing."""
    names = [str(one["Name"]) for one in await known(calls, label=NETWORK_LABEL)]
    if not names:
        return []
    listed = [one for one in await listing(calls, network=names) if without not in (one.get("Labels") or {})]
    found = await looks.those(calls, listed)
    # The filter matches beginnings of ids, too.
    return [one for one in found if any(name in names for name, _ in one.networks)]
