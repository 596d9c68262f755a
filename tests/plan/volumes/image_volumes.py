"""A service whose image declares a volume, and its node's report of that volume."""

from msgspec.structs import replace

from swarmpy.model import commands as c
from tests.plan.harness import spec

NAME, OTHER = "a" * 64, "b" * 64


def cache(version=1, replicas=1, **extra) -> str:
    return spec("db", replicas, image=f"redis:{version}", **extra)


def report(cluster, name=NAME, path="/data", *, slot=0, shipped=False) -> None:
    """Report what the Engine has made for a task, as its node does."""
    task = cluster.slots()[slot]
    status = replace(task.status, image_volumes=(path,), reusable_volumes=() if shipped else ((path, name),))
    cluster.submit(c.ReportTasks(node=task.node_id, statuses=((task.id, status),)))
