"""Broken overlay paths: what a node's probes have found, and what the leader concludes from all reports."""

from collections.abc import Iterable

import msgspec

MAX_REPORTED = 128
"""Maximum broken paths in a node's description."""
MAX_ID_LENGTH = 64


class BrokenPath(msgspec.Struct, frozen=True, order=True, gc=False):
    """A path from one node to the node with the ID `peer`. Encrypted networks have a path of their own."""

    peer: str
    encrypted: bool = False
    size: int = 0
    """The size in bytes of the packets that are lost, or 0 if all are."""
    peer_answers: bool = False
    """Whether the target is known to be alive: it is the peer itself, whose daemon answers peer probes."""

    def affects(self, *, encrypted: bool, mtu: int) -> bool:
        """Return whether a network with these settings loses packets on this path."""
        return self.encrypted == encrypted and self.size <= mtu


class PathVerdict(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """What broken paths mean for one node."""

    confirmed: tuple[BrokenPath, ...] = ()
    """The node's own reports, without those that a dead peer would explain."""
    avoided: tuple[str, ...] = ()
    """The IDs of the services whose tasks here lack a service that their siblings reach."""
    unavailable: bool = False
    """Whether visitors should enter elsewhere, because another node serves more."""
    last_resort: bool = False
    unreachable: tuple[tuple[str, str], ...] = msgspec.field(default=(), name="stranded")
    """For each service here of which no task has all that it needs: its ID, and that of a missing one."""
    discouraged: tuple[str, ...] = msgspec.field(default=(), name="unsuited")
    """The IDs of the services whose new tasks should go to the other side, where their site can work."""
    leaving: tuple[str, ...] = ()
    """Those of them that need a task there for their site to work at all, and give up one here."""
    since: int = 0
    """With `leaving`, when this verdict was reached (ns since the epoch)."""


def bounded(paths: Iterable[BrokenPath]) -> tuple[BrokenPath, ...]:
    """Return a report of bounded size. Peers that may simply be dead are the first to be left out."""
    valid = {one for one in paths if len(one.peer) <= MAX_ID_LENGTH}
    return tuple(sorted(valid, key=lambda one: (not one.peer_answers, one))[:MAX_REPORTED])
