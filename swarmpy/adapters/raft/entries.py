"""The log's own commands: what the first byte of an entry means, and the membership it may carry.

What belongs here: the entry kinds (pysyncobj's numbers) and the membership as a value. What does not: the
rules of changing it (log.py) and its effect on the core (consensus/core.py).
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import Any

import msgpack

from swarmpy.ports import Entropy, RaftMember

REGULAR = b"\x00"
"""An entry for the Machine."""
NO_OP = b"\x01"
"""A new leader's first entry; also the placeholder at the start of a log."""
MEMBERSHIP = b"\x02"
"""A whole new membership: not a difference, so that rolling back is going to the one before."""


EPOCH_BYTES = 7
"""So many random bytes name a lineage after the first, which is 0."""


@dataclass(frozen=True, slots=True)
class Membership:
    """Who takes part. `removed` are the ids that were members once: they are never taken again. `lineage` is
    explained in ports.Log."""

    members: tuple[RaftMember, ...] = ()
    removed: frozenset[str] = field(default_factory=frozenset)
    epoch: int = 0

    def find(self, member_id: str) -> RaftMember | None:
        """The member with this id."""
        return next((m for m in self.members if m.id == member_id), None)

    def voters(self) -> tuple[str, ...]:
        """Ids of the members that vote, sorted."""
        return tuple(m.id for m in self.members if m.voter)

    def with_member(self, member: RaftMember) -> Membership:
        """This membership with the member added or replaced. One that was removed meanwhile stays so: nobody
        would listen to it, and its vote would be counted on."""
        if member.id in self.removed:
            return self
        rest = [m for m in self.members if m.id != member.id]
        return replace(self, members=_sorted_by_id([*rest, member]))

    def without(self, member_ids: Iterable[str]) -> Membership:
        """This membership without these members, whose ids are spent."""
        removed_ids = frozenset(member_ids)
        remaining = [m for m in self.members if m.id not in removed_ids]
        return replace(self, members=_sorted_by_id(remaining), removed=self.removed | removed_ids)

    def with_only(self, member: RaftMember, entropy: Entropy) -> Membership:
        """The membership with that member only, in a lineage of its own; the ids of all others are spent."""
        rest = self.without(m.id for m in self.members if m.id != member.id)
        return replace(rest, members=(member,), epoch=int.from_bytes(entropy.token(EPOCH_BYTES)))

    def replay(self, commands: Iterable[bytes]) -> Membership:
        """The membership after log entries; those of other kinds change nothing. Raises ValueError."""
        last = self
        for command in commands:
            last = Membership.from_entry(command) or last
        return last

    def rejection_reason(self, member: RaftMember) -> str:
        """Why this member cannot be added; "" if it can."""
        if member.id in self.removed:
            return (
                f"manager {member.id} was removed from this cluster and its id is never used again; "
                "join it as a new manager with an empty directory"
            )
        return ""

    def to_wire(self) -> dict[str, Any]:
        """As msgpack-able data."""
        return {
            "members": [[m.id, m.address, m.voter] for m in self.members],
            "removed": sorted(self.removed),
            "lineage": self.epoch,
        }

    def to_entry(self) -> bytes:
        """As a log entry."""
        body: bytes = msgpack.packb(self.to_wire())
        return MEMBERSHIP + body

    @staticmethod
    def from_members(members: Iterable[RaftMember]) -> Membership:
        """The membership of a new cluster."""
        return Membership(_sorted_by_id(members))

    @staticmethod
    def from_wire(data: Any) -> Membership:
        """From `to_wire`. Raises ValueError."""
        try:
            members = [RaftMember(str(i), str(a), bool(v)) for i, a, v in data["members"]]
            removed = frozenset(str(i) for i in data["removed"])
            return Membership(_sorted_by_id(members), removed, int(data.get("lineage", 0)))
        except (KeyError, TypeError, ValueError) as error:
            raise ValueError("not a membership") from error

    @staticmethod
    def from_entry(entry: bytes) -> Membership | None:
        """The membership that an entry carries; None for other kinds. Raises ValueError."""
        if entry[:1] != MEMBERSHIP:
            return None
        return Membership.from_wire(msgpack.unpackb(entry[1:]))


def _sorted_by_id(members: Iterable[RaftMember]) -> tuple[RaftMember, ...]:
    return tuple(sorted(members, key=lambda m: m.id))
