"""A service whose image declares a volume, and its node's report of that volume."""

from msgspec.structs import replace

from swarmpy.model import commands as c
from tests.plan.harness import spec

NAME, OTHER = "a" * 64, "b" * 64


def cache(version=1, replicas=1, **extra) -> str:
    return spec("db", replicas, image=f"redis:7.{version}", **extra)


def report(cluster, name=NAME, path="/data", *, slot=0, shipped=False, empty=False, declared=False) -> None:
    """Report the volume that the Engine has made for a task. `declared` is for an anonymous mount."""
    task = cluster.slots()[slot]
    status = replace(
        task.status,
        image_volumes=() if declared else (path,),
        empty_volumes=(path,) if empty else (),
        reusable_volumes=() if shipped else ((path, name),),
    )
    cluster.submit(c.ReportTasks(node=task.node_id, statuses=((task.id, status),)))
