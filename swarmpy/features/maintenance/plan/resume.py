"""What `node reboot` has to do, given what earlier runs have left in the cluster and on the machines.

A run is continued only by the same request. Any other request does all of its own work.
"""

import hashlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from swarmpy.features.maintenance.plan.cluster import Cluster, Node

RESUME_TIME = 24 * 3600 * 10**9
"""How long (ns) an interrupted reboot is continued. After that, the same command starts again."""


@dataclass(frozen=True, slots=True)
class Request:
    """What the user has asked for."""

    node_ids: frozenset[str]
    command: str = ""
    if_required: bool = False

    @property
    def run(self) -> str:
        """The ID of its run, which machines and node labels store."""
        text = " ".join(sorted(self.node_ids))
        if self.command or self.if_required:
            text += f"\n{self.if_required}\n{self.command}"
        return hashlib.sha256(text.encode()).hexdigest()[:12]


@dataclass(frozen=True, slots=True)
class Marks:
    """What a machine's files say."""

    run: str = ""
    """The run that has marked it since it last booted."""
    awaits_command: bool = False
    """Whether this request's run has yet to complete its command there. A reboot does not clear that."""
    needs_reboot: bool = False


@dataclass(frozen=True, slots=True)
class Work:
    """Node IDs, by what is to be done with them."""

    is_continued: bool
    unfinished: frozenset[str]
    """An earlier run has not returned them to service. That comes first."""
    due: frozenset[str]
    """The nodes that are to be emptied and rebooted."""
    new: frozenset[str]
    """The nodes of `due` that the continued run had not planned."""
    passed_over: frozenset[str]
    """A different request was interrupted before it had rebooted them."""


def plan(request: Request, cluster: Cluster, marks: Mapping[str, Marks]) -> Work:
    """Return the work. `marks` has an entry for each of the request's nodes."""
    labels = {key: label for key in marks if (label := cluster.nodes[key].reboot)}
    recent = {key for key, label in labels.items() if cluster.now < label.until + RESUME_TIME}
    marked = {key for key, mark in marks.items() if mark.run == request.run}
    is_continued = bool(marked) or any(labels[key].run == request.run for key in recent)
    planned: set[str] = set()
    wanted: Iterable[str] = marks
    if is_continued:
        planned = marked | {key for key, mark in marks.items() if mark.awaits_command}
        wanted = ()
    if request.if_required and (is_continued or not request.command):
        wanted = [key for key, mark in marks.items() if mark.needs_reboot]
    return Work(
        is_continued=is_continued,
        unfinished=frozenset(key for key, label in labels.items() if label.restore or key in recent),
        due=frozenset(wanted) | planned,
        new=frozenset(wanted) - planned,
        passed_over=frozenset(key for key, mark in marks.items() if mark.run) - marked,
    )


def original_availability(node: Node) -> str:
    """Return the availability that an unfinished node gets back. A drain that the user has set stays."""
    if node.reboot is None or node.availability == "drain":
        return node.availability
    return node.reboot.restore or node.availability
