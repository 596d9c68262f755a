"""Checks that a restore gives exactly the data that its request names.

A manifest repeats the entries of earlier snapshots, so being in it does not mean that its snapshot stored it.
"""

import shlex
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime

from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.ids import SHORT_ID_LENGTH
from swarmpy.model.snapshots import Manifest, Part, SavedVolume, stored_name
from swarmpy.model.specs import SECOND
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.state.cluster_state import ClusterState


@dataclass(frozen=True, slots=True, kw_only=True)
class Wanted:
    """A request to restore the volume `name`."""

    name: str
    at: int | str | None = None
    """A time (ns), the start of a snapshot's ID, or None for the latest."""
    span: int = 1
    """The seconds up to the time that it stands for."""
    source: str = ""
    cluster: str = ""
    new_name: str = ""
    node: str = ""
    overwrite: bool = False

    def command(self, state: ClusterState, part: Part) -> str:
        """Return the same request for the data of `part`."""
        words = ["swarmpy", "snapshot", "restore"]
        if self.overwrite:
            words.append("--overwrite")
        flags = {"--at": part.snapshot_id, "--from": node_name(state, part.node_id)}
        flags |= {"--as": self.new_name, "--node": self.node, "--cluster": self.cluster}
        for flag, value in flags.items():
            if value:
                words += [flag, value]
        return shlex.join([*words, self.name])


def short_time(at: int) -> str:
    """Format a time (ns) to the second, as --at accepts it."""
    return f"{datetime.fromtimestamp(at // SECOND, UTC):%FT%TZ}"


def is_inexact(wanted: Wanted, manifest: Manifest, entry: SavedVolume) -> bool:
    """Return whether the request names a snapshot that did not store the entry.

    A time means the last data up to then, unless it is the time of a snapshot that failed for the volume.
    """
    if isinstance(wanted.at, str):
        return not entry.snapshot_id.startswith(wanted.at)
    if wanted.at is None or entry.snapshot_id == manifest.id or not manifest.errors:
        return False
    was_due = manifest.scope is None or (entry.name, entry.node_id) in manifest.scope.volumes
    return was_due and 0 <= wanted.at // SECOND - manifest.started_at // SECOND < wanted.span


def refusal(
    state: ClusterState, wanted: Wanted, manifest: Manifest, lacking: SavedVolume, parts: Iterable[Part]
) -> FailedPrecondition:
    """Return the error for an entry that `is_inexact`. `parts` are those that the user may restore."""
    key = wanted.at if isinstance(wanted.at, str) else manifest.id
    text = (
        f"snapshot {key[:SHORT_ID_LENGTH]} did not store volume {lacking.name} of node {lacking.node_name}, "
        "so nothing was restored"
    )
    others = {(one.name, one.node_id) for one in manifest.volumes if one is not lacking}
    own = [
        one
        for one in parts
        if one.name == stored_name(lacking.name) and (lacking.name, one.node_id) not in others
    ]
    if lacking.name != wanted.name:  # it would come along from a lost node
        complete = {one.snapshot_id for one in own}
        own = [one for one in parts if one.name == stored_name(wanted.name) and one.snapshot_id in complete]
    return FailedPrecondition(f"{text}. {nearest(state, wanted, manifest, own)}")


def nearest(state: ClusterState, wanted: Wanted, manifest: Manifest, parts: Sequence[Part]) -> str:
    """Offer the last of the parts before a snapshot, and the first after it."""
    ordered = sorted(parts, key=lambda one: one.taken_at)
    earlier = [one for one in ordered if one.taken_at <= manifest.started_at]
    found = [*earlier[-1:], *ordered[len(earlier) :][:1]]
    if not found:
        return "Choose another in 'swarmpy snapshot ls'"
    offers = (f"as of {short_time(one.taken_at)}, '{wanted.command(state, one)}'" for one in found)
    return f"The nearest snapshots that have it: {'; '.join(offers)}"
