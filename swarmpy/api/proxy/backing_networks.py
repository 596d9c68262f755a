"""The Engine networks that back cluster networks on this node."""

from __future__ import annotations

from urllib.parse import quote

from swarmpy.api import filters
from swarmpy.api.context import ApiContext
from swarmpy.api.proxy.endpoints import Json
from swarmpy.api.proxy.forward import engine_get
from swarmpy.model import decoding
from swarmpy.plan.agent.network.attachments import RELEASE_DELAY

NETWORK_LABEL = "io.swarmpy.network"
DETACH_TIMEOUT = 3 * RELEASE_DELAY
"""Seconds to wait for a container's attachment to be released. The container may have just been removed, and
its node checks twice before it releases the attachment.
"""


async def backing_networks(context: ApiContext) -> list[Json]:
    """Return the Engine networks that back cluster networks on this node."""
    reply = await engine_get(
        context, f"/networks?filters={quote(filters.encode({'label': [NETWORK_LABEL]}))}"
    )
    found = decoding.from_json(reply.body, list[Json]) if reply.status == 200 else []
    return [item for item in found if NETWORK_LABEL in (item.get("Labels") or {})]
