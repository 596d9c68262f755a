"""Disks that are filling."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.plan.problems.model import MINUTE, Facts, Problem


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
