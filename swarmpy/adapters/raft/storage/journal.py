"""The in-memory Raft log, implementing pysyncobj's journal interface.

Every change is also queued as a record, so that one iteration's changes become one disk write. pysyncobj
addresses entries by list position, not by log index, and expects (bytes, index, term) tuples.
"""

from dataclasses import dataclass, field
from typing import Any, overload

Entry = tuple[bytes, int, int]
"""(command with its kind byte, index, term)."""

BASE_ENTRY: Entry = (b"\x01", 1, 0)
"""The first entry of every log: a no-op that is identical on all members."""

ENTRY, TRUNCATE, TERM = 1, 2, 3
"""Record kinds: [ENTRY, index, term, command], [TRUNCATE, first removed index], [TERM, term, vote]."""

Record = list[Any]


@dataclass(frozen=True, slots=True)
class LogImage:
    """A complete log, written as the base of a new journal generation."""

    term: int
    vote: str | None
    entries: tuple[Entry, ...]
    snapshot_index: int = 0
    """Index of the snapshot that the entries depend on; 0 if there is none."""


@dataclass(frozen=True, slots=True)
class WriteBatch:
    """One iteration's disk write: either records to append or a new generation."""

    records: list[Record] = field(default_factory=list)
    image: LogImage | None = None


class Journal:
    """pysyncobj's journal, backed by a list. Changes are durable once their `take_batch` result is
    written.
    """

    def __init__(self, image: LogImage) -> None:
        self._entries: list[Entry] = list(image.entries) or [BASE_ENTRY]
        self._term = image.term
        self._vote = image.vote
        self.snapshot_index = image.snapshot_index
        self.size = sum(len(entry[0]) for entry in self._entries)
        """Total size of the commands held, in bytes."""
        self._records: list[Record] = []
        self._needs_rewrite = False

    # -------------------------------------------------- pysyncobj's interface

    def add(self, command: bytes, idx: int, term: int) -> None:
        """Append an entry."""
        assert not self._entries or idx == self._entries[-1][1] + 1, "entry indexes must be consecutive"
        self._entries.append((command, idx, term))
        self.size += len(command)
        self._records.append([ENTRY, idx, term, command])

    def deleteEntriesFrom(self, position: int) -> None:  # noqa: N802 - pysyncobj's name
        """Truncate the log from `position` on."""
        if position >= len(self._entries):
            return
        assert position > 0, "the first entry must not be removed"
        self._records.append([TRUNCATE, self._entries[position][1]])
        self.size -= sum(len(entry[0]) for entry in self._entries[position:])
        del self._entries[position:]

    def deleteEntriesTo(self, position: int) -> None:  # noqa: N802 - pysyncobj's name
        """Drop the entries before `position`, and schedule a new generation."""
        if position <= 0:
            return
        self.size -= sum(len(entry[0]) for entry in self._entries[:position])
        del self._entries[:position]
        self._needs_rewrite = True

    def setCurrentTerm(self, term: int, voted_for: str | None) -> None:  # noqa: N802 - pysyncobj's name
        """Record the term and vote."""
        if (term, voted_for) == (self._term, self._vote):
            return
        assert term >= self._term, "the term must not decrease"
        self._term = term
        self._vote = voted_for
        self._records.append([TERM, term, voted_for])

    def getCurrentTerm(self) -> int:  # noqa: N802 - pysyncobj's name
        """Return the current term."""
        return self._term

    def getVotedForNodeId(self) -> str | None:  # noqa: N802 - pysyncobj's name
        """Return the vote cast in the current term."""
        return self._vote

    def getRaftCommitIndex(self) -> int:  # noqa: N802 - pysyncobj's name
        """Return the minimum: the commit index is relearned after a restart, never read from disk."""
        return 1

    def setRaftCommitIndex(self, index: int) -> None:  # noqa: N802 - pysyncobj's name
        """Do nothing: the commit index is not persisted."""

    def onOneSecondTimer(self) -> None:  # noqa: N802 - pysyncobj's name
        """Do nothing: there is no periodic work."""

    def _destroy(self) -> None:
        """Do nothing: there is nothing to close."""

    @overload
    def __getitem__(self, item: int) -> Entry: ...
    @overload
    def __getitem__(self, item: slice) -> list[Entry]: ...
    def __getitem__(self, item: int | slice) -> Entry | list[Entry]:
        return self._entries[item]

    def __len__(self) -> int:
        return len(self._entries)

    # -------------------------------------------------- used by the core and the driver

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at `index`, or None if it is not in the log."""
        position = index - self._entries[0][1]
        if 0 <= position < len(self._entries):
            return self._entries[position][2]
        return None

    def reset_to_snapshot(self, index: int, term: int) -> None:
        """Restart the log at a durable, installed snapshot, keeping later entries if the log matches it."""
        position = index - self._entries[0][1]
        if self.term_at(index) == term:
            del self._entries[:position]
        else:
            self._entries = [(BASE_ENTRY[0], index, term)]
        self.size = sum(len(entry[0]) for entry in self._entries)
        self.snapshot_index = index
        self._needs_rewrite = True

    def compact(self, index: int, keep: int, keep_bytes: int) -> None:
        """Compact the log up to the durable snapshot at `index`, retaining `keep` entries or `keep_bytes`."""
        self.snapshot_index = index
        position = index - self._entries[0][1]
        while position > 0 and keep > 0 and keep_bytes > 0:
            position -= 1
            keep -= 1
            keep_bytes -= len(self._entries[position][0])
        self.deleteEntriesTo(position)
        self._needs_rewrite = True

    def take_batch(self) -> WriteBatch | None:
        """Return and clear the changes that must be made durable, if any."""
        if self._needs_rewrite:
            image = LogImage(self._term, self._vote, tuple(self._entries), self.snapshot_index)
            self._records = []
            self._needs_rewrite = False
            return WriteBatch(image=image)
        if not self._records:
            return None
        records = self._records
        self._records = []
        return WriteBatch(records=records)
