"""Checks that run before a node creates or joins a cluster."""

from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.objects import Cluster
from swarmpy.node.dependencies import NodeDependencies
from swarmpy.pki.encryption import KEY_FILE
from swarmpy.ports import TransportError

PROBE_FILE = "trial"
MIN_FREE_MB = 64
"""Free space that a manager needs, in MiB. The Raft log can grow by this much before it is compacted."""


async def check_disk(deps: NodeDependencies) -> None:
    """Wipe leftovers of an earlier membership and check that the state directory is writable.

    Raises FailedPrecondition.
    """

    def write_probe_file() -> None:
        try:
            deps.disk.replace(PROBE_FILE, b"written to see whether it can be\n")
        finally:
            deps.disk.unlink(PROBE_FILE)

    try:
        if deps.disk.exists(KEY_FILE):  # left by an interrupted join or leave
            deps.wipe()
        await deps.disk.run_blocking(write_probe_file)
    except OSError as error:
        raise FailedPrecondition(
            f"cannot write to the state directory ({error.strerror or error}): make sure that it is "
            "writable and has free space, then try again"
        ) from error


async def check_features(deps: NodeDependencies, cluster: Cluster) -> None:
    """Check that this node can run what the cluster uses. Raises FailedPrecondition."""
    for feature in deps.features:
        await feature.check_cluster(cluster)


async def manager_blocker(deps: NodeDependencies, listen: str) -> str:
    """Return why this node cannot be a manager listening on `listen` (HOST:PORT), or "" if it can."""
    free = deps.free_disk_bytes() >> 20
    if free < MIN_FREE_MB:
        return (
            f"this node cannot be a manager: its state directory has {free} MB free and the Raft log "
            f"needs {MIN_FREE_MB} MB; free some space, then try again"
        )
    try:
        await deps.check_listen(listen)
    except TransportError as error:
        return f"this node cannot be a manager: {error}"
    return ""
