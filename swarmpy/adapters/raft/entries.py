"""Log entry kinds and the membership value.

An entry's first byte is its kind, numbered as in pysyncobj.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import Any

import msgpack

from swarmpy.ports import Entropy, RaftMember

REGULAR = b"\x00"
"""An entry for the state machine."""
NO_OP = b"\x01"
"""A new leader's first entry; also the placeholder at the start of a log."""
MEMBERSHIP = b"\x02"
"""A complete membership rather than a delta, so that a rollback just restores the previous one."""


EPOCH_BYTES = 7
"""Size of a random log epoch, in bytes. The first epoch is 0."""


@dataclass(frozen=True, slots=True)
class Membership:
    """The members of the Raft group.

    `removed` holds the IDs of former members, which are never reused. For `epoch`, see `ReplicatedLog.epoch`.
    """

    members: tuple[RaftMember, ...] = ()
    removed: frozenset[str] = field(default_factory=frozenset)
    epoch: int = 0

    def find(self, member_id: str) -> RaftMember | None:
        """Return the member with this ID, if any."""
        return next((m for m in self.members if m.id == member_id), None)

    def voters(self) -> tuple[str, ...]:
        """Return the sorted IDs of the voters."""
        return tuple(m.id for m in self.members if m.voter)

    def with_member(self, member: RaftMember) -> Membership:
        """Return a copy with `member` added or replaced.

        A member that was removed in the meantime stays removed: it would count toward the quorum while its
        messages are ignored.
        """
        if member.id in self.removed:
            return self
        rest = [m for m in self.members if m.id != member.id]
        return replace(self, members=_sorted_by_id([*rest, member]))

    def without(self, member_ids: Iterable[str]) -> Membership:
        """Return a copy with these members removed and their IDs retired."""
        removed_ids = frozenset(member_ids)
        remaining = [m for m in self.members if m.id not in removed_ids]
        return replace(self, members=_sorted_by_id(remaining), removed=self.removed | removed_ids)

    def with_only(self, member: RaftMember, entropy: Entropy) -> Membership:
        """Return a membership of only `member`, in a new log epoch, with all other IDs retired."""
        rest = self.without(m.id for m in self.members if m.id != member.id)
        return replace(rest, members=(member,), epoch=int.from_bytes(entropy.token(EPOCH_BYTES)))

    def replay(self, commands: Iterable[bytes]) -> Membership:
        """Return the membership after applying these log entries. Raise `ValueError` for an invalid one."""
        last = self
        for command in commands:
            last = Membership.from_entry(command) or last
        return last

    def rejection_reason(self, member: RaftMember) -> str:
        """Return why `member` cannot be added, or "" if it can."""
        if member.id in self.removed:
            return (
                f"manager {member.id} was removed from this cluster and its ID cannot be reused; "
                "rejoin it as a new manager with an empty state directory"
            )
        return ""

    def to_wire(self) -> dict[str, Any]:
        """Return the membership as data for msgpack."""
        return {
            "members": [[m.id, m.address, m.voter] for m in self.members],
            "removed": sorted(self.removed),
            "lineage": self.epoch,
        }

    def to_entry(self) -> bytes:
        """Encode the membership as a log entry."""
        body: bytes = msgpack.packb(self.to_wire())
        return MEMBERSHIP + body

    @staticmethod
    def from_members(members: Iterable[RaftMember]) -> Membership:
        """Return the membership of a new cluster."""
        return Membership(_sorted_by_id(members))

    @staticmethod
    def from_wire(data: Any) -> Membership:
        """Decode the result of `to_wire`. Raise `ValueError` if it is invalid."""
        try:
            members = [RaftMember(str(i), str(a), bool(v)) for i, a, v in data["members"]]
            removed = frozenset(str(i) for i in data["removed"])
            return Membership(_sorted_by_id(members), removed, int(data.get("lineage", 0)))
        except (KeyError, TypeError, ValueError) as error:
            raise ValueError("invalid membership") from error

    @staticmethod
    def from_entry(entry: bytes) -> Membership | None:
        """Decode a membership entry, or return None for other kinds. Raise `ValueError` if it is invalid."""
        if entry[:1] != MEMBERSHIP:
            return None
        return Membership.from_wire(msgpack.unpackb(entry[1:]))


def _sorted_by_id(members: Iterable[RaftMember]) -> tuple[RaftMember, ...]:
    return tuple(sorted(members, key=lambda m: m.id))
