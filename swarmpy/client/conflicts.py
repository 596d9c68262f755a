"""Writes that are conditional on the version that was read, for objects that swarmpy itself changes too."""

from collections.abc import Callable
from typing import Any

from swarmpy.client.api import ApiError, Client

_ATTEMPTS = 5
_ROTATIONS = ("rotateWorkerToken", "rotateManagerToken", "rotateManagerUnlockKey")


def retry_conflicts[T](read_and_write: Callable[[], T]) -> T:
    """Call `read_and_write`, and again if the object has changed between the two."""
    for _ in range(_ATTEMPTS - 1):
        try:
            return read_and_write()
        except ApiError as error:
            if error.reason != "stale-version":
                raise
    return read_and_write()


def update_cluster(
    client: Client, edit: Callable[[dict[str, Any]], None] = lambda _: None, *, rotate: str = ""
) -> None:
    """Write the cluster's spec after `edit` has changed it. `rotate` names a rotation's query parameter."""

    def read_and_write() -> None:
        cluster = client.get("/swarm")
        edit(cluster["Spec"])
        query = {name: "true" if name == rotate else "false" for name in _ROTATIONS}
        query["version"] = str(cluster["Version"]["Index"])
        client.call("POST", "/swarm/update", cluster["Spec"], query=query)

    retry_conflicts(read_and_write)
