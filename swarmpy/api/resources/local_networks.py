"""The error for a service that names one of the Engine's local networks instead of a cluster network."""

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from urllib.parse import quote

import msgspec

from swarmpy.api.context import ApiContext
from swarmpy.api.errors import HttpError
from swarmpy.api.proxy.backing_networks import NETWORK_LABEL
from swarmpy.api.proxy.forward import engine_get
from swarmpy.model import decoding
from swarmpy.model.errors import NotFound

_NOT_FOUND = re.compile(r"network (.+) not found")


class _EngineNetwork(msgspec.Struct, rename="pascal"):
    driver: str = ""
    labels: dict[str, str] | None = None


async def local_network_error(context: ApiContext, reference: str) -> str:
    """Return why services cannot use this node's network `reference`, or "" if the Engine has none."""
    try:
        reply = await engine_get(context, f"/networks/{quote(reference, safe='')}")
    except HttpError:
        return ""
    if reply.status != 200:
        return ""
    network = decoding.from_json(reply.body, _EngineNetwork)
    if NETWORK_LABEL in (network.labels or {}):  # backs a cluster network
        return ""
    return (
        f"network {reference} not found in the swarm: it is a local {network.driver} network of this node, "
        "which services cannot use; create one with 'docker network create -d overlay NAME'"
    )


@asynccontextmanager
async def explain_local_networks(context: ApiContext) -> AsyncIterator[None]:
    """Reword the leader's "network not found" if the network exists locally, which it cannot know."""
    try:
        yield
    except NotFound as error:
        match = _NOT_FOUND.fullmatch(str(error))
        if match and (message := await local_network_error(context, match[1])):
            raise NotFound(message) from None
        raise
