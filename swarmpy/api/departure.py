"""Hands over the snapshots that only a departing node has, and reports those that the cluster loses."""

from aiohttp import web

from swarmpy.api import render
from swarmpy.model.errors import FailedPrecondition
from swarmpy.ports import LocalNode


async def hand_over(local: LocalNode, node_id: str) -> str:
    """Return which snapshots could not be copied to another node and why, or "" if none is left."""
    try:
        await local.hand_over(node_id)
    except FailedPrecondition as error:
        return error.message
    return ""


def response(remaining: str) -> web.Response:
    """Return the reply to a departure. Like Docker's, it has no body unless something was lost."""
    if not remaining:
        return web.Response()
    warning = (
        f"{remaining}. The cluster has lost those snapshots: to protect the present data, run "
        "'swarmpy snapshot create' on a manager"
    )
    return render.json_response({"Warnings": [warning]})
