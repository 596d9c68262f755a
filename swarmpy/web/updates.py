"""Changes a service's or a node's spec as a Docker client does: by writing back what it has read."""

from collections.abc import Callable

from swarmpy.client.errors import error_reason
from swarmpy.web.upstream import Json, RequestError, Upstream

ATTEMPTS = 3


async def update(upstream: Upstream, path: str, edit: Callable[[Json], None], **query: str) -> Json:
    """Read the object, edit it and write its spec back. Starts again if it changed in between."""
    attempts = ATTEMPTS
    while True:
        item = await upstream.get(path)
        edit(item)
        version = str(item["Version"]["Index"])
        try:
            reply = await upstream.post(f"{path}/update", item["Spec"], version=version, **query)
        except RequestError as error:
            attempts -= 1
            if error_reason(error.status, error.message) != "stale-version" or not attempts:
                raise
        else:
            return {"warnings": (reply or {}).get("Warnings") or []}
