"""Disks that are filling, and the settings that let them fill."""

from collections.abc import Iterator

from swarmpy.features.disks.plan import logs
from swarmpy.plan.cluster.disk_settings import threshold
from swarmpy.plan.problem_types import MINUTE, Facts, Problem
from swarmpy.plan.problems.risks import of_cluster, of_service


def disk_problems(facts: Facts) -> Iterator[Problem]:
    """Yield the nodes that are short of space or inodes. The delay gives their cleanup time to work."""
    for node in facts.state.nodes:
        if (disk := node.description.disk) is not None:
            yield Problem(
                kind="disk",
                subject=node.id,
                name=node.hostname,
                severity="critical" if disk.is_full else "warning",
                label="Disk nearly full" if disk.is_full else "Disk filling",
                detail=disk.text,
                fix="see 'swarmpy system df', then run 'swarmpy system prune'",
                link=f"nodes/{node.id}",
                node_id=node.id,
                delay=MINUTE,
            )


def unlimited_logs(facts: Facts) -> Iterator[Problem]:
    """Yield the services whose logs can fill a disk."""
    for service in facts.state.services:
        if logs.has_unlimited_logs(facts.state, service):
            detail = "its containers' logs grow until the disk is full"
            yield of_service("logs", service, "Unlimited logs", detail, logs.remedy(facts.state, service))


def no_cleanup(facts: Facts) -> Iterator[Problem]:
    """Yield a note if the nodes keep every image."""
    if not threshold(facts.state):
        detail = "unused images stay on the nodes"
        fix = "run 'swarmpy swarm update --disk-threshold 85'"
        yield of_cluster("disk-cleanup", "note", "Disk cleanup is off", detail, fix)
