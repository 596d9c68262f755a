"""The Engine networks that back cluster networks on this node."""

from urllib.parse import quote

from swarmpy.api import filters
from swarmpy.api.context import ApiContext
from swarmpy.api.proxy.endpoints import Json
from swarmpy.api.proxy.forward import engine_get
from swarmpy.model import decoding
from swarmpy.plan.agent.network import private_networks
from swarmpy.plan.agent.network.attachments import RELEASE_DELAY

NETWORK_LABEL = "io.swarmpy.network"
DETACH_TIMEOUT = 3 * RELEASE_DELAY
"""Seconds to wait for a container's attachment to be released. The container may have just been removed, and
its node checks twice before it releases the attachment.
"""


async def backing_networks(context: ApiContext) -> list[Json]:
    """Return one Engine network for each cluster network on this node, under the cluster network's name."""
    found: dict[str, Json] = {}
    for item in sorted(await all_backing_networks(context), key=lambda one: str(one["Name"])):
        name = private_networks.cluster_name(item["Name"])
        found.setdefault(name, {**item, "Name": name})
    return list(found.values())


async def private_containers(context: ApiContext, network_id: str) -> Json:
    """Return the `Containers` of the tasks' private Engine networks for a cluster network."""
    containers: Json = {}
    for item in await all_backing_networks(context):
        if item["Labels"][NETWORK_LABEL] == network_id and private_networks.task_of(item["Name"]):
            reply = await engine_get(context, f"/networks/{item['Id']}")
            if reply.status == 200:
                containers |= decoding.from_json(reply.body, Json).get("Containers") or {}
    return containers


async def all_backing_networks(context: ApiContext) -> list[Json]:
    """Return the Engine networks that back cluster networks on this node, with the tasks' private ones."""
    reply = await engine_get(
        context, f"/networks?filters={quote(filters.encode({'label': [NETWORK_LABEL]}))}"
    )
    found = decoding.from_json(reply.body, list[Json]) if reply.status == 200 else []
    return [item for item in found if NETWORK_LABEL in (item.get("Labels") or {})]
