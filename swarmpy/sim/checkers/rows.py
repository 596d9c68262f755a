"""The model of the owner's scenario: which rows each volume had at each moment, and what was promised.

It knows only what the applications wrote and what commands printed, and nothing of the cluster state.
A volume has one row per line, such as `acme 17 migrated:3`: the stack, a number, and what wrote it.

The scenario's invariants:

- `exact-rows`: a command gives the rows that it promised, or changes nothing.
- `way-back`: when rows are replaced, exactly one undo command is printed. It works for a week and 10
  releases, unless the user is notified that the data was lost. After a later job or whole
  return, the undo of a partial return may be refused, and offer the data alone.
- `no-lost-row`: no other volume loses an acknowledged row, so no task starts without its data. There is one
  exception: after a fault, a slot of a service with several replicas may move to another node, and leave its
  image's `VOLUME` behind.
- `one-folder`: all writers of a volume have the same copy.
- `one-version`: two tasks of a single replica never write at once.
- `whole`: a snapshot that is listed as complete has the rows of all of its stack's volumes.
- `one-instant`: a stack never runs with only some of its volumes rolled back.
- `migrated`: a deployment runs the migration that restored data lacks, and no image starts whose job failed.
- `clone`: a clone runs the code from the time of its data, and repeats no job. A failed clone leaves no
  volume behind.
- `own-rows`: nobody gets another stack's rows.
- `not-stuck`: every operation ends, and succeeds if there is no fault.
"""

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Set
from dataclasses import dataclass, field

from swarmpy.sim.fakes.environment import Simulation

DAY = 86400.0
WEEK = 7 * DAY
UNACKNOWLEDGED = b"unacknowledged"
"""The suffix of a row that was never acknowledged to a client, and so may be lost."""

type Contents = Mapping[str, frozenset[bytes]]
"""By volume, each content that it may have."""


@dataclass(frozen=True, slots=True)
class Version:
    """A volume's content from a time on."""

    at: float
    content: bytes


@dataclass(frozen=True, slots=True)
class Replacement:
    """Records that an application found other rows in a volume than it had left there.

    `since` is when it last saw the old rows, and `at` when it found the new ones.
    """

    volume: str
    old: bytes
    new: bytes
    since: float
    at: float


@dataclass(slots=True)
class UndoCommand:
    """A command that restores data, and the rows that `user` must get by running it."""

    command: str
    user: str
    stack: str
    contents: Contents
    printed_at: float
    life: float = WEEK
    """Seconds for which the command must work.

    After that it may be refused, but must never restore other rows.
    """
    source: str = field(default="", compare=False)

    def __str__(self) -> str:
        return f"'{self.command}' (from {self.source} at {self.printed_at:.0f} s)"


def describe(content: bytes) -> str:
    """Name a content by its last row, which no other content ends with."""
    rows = content.splitlines()
    return f"{len(rows)} rows up to '{rows[-1].decode()}'" if rows else "no rows"


def describe_all(contents: frozenset[bytes]) -> str:
    """Name the shortest and the longest of some contents."""
    ordered = sorted(contents, key=lambda content: (len(content), content))
    return " to ".join(dict.fromkeys(describe(content) for content in (ordered[0], ordered[-1])))


def stacks_in(content: bytes) -> set[str]:
    """Return the stacks whose rows a content has."""
    return {row.split()[0].decode() for row in content.splitlines()}


class Ledger:
    """The history of each volume, as its application saw it. Times include the days that were skipped."""

    def __init__(self, sim: Simulation) -> None:
        self._sim = sim
        self.skipped = 0.0
        self.clones: dict[str, str] = {}
        """For each stack that is a clone, its source stack, whose rows the clone may also have."""
        self.abandoned: set[str] = set()
        """The volumes that a slot has left behind on another node. Their rows are no longer checked."""
        self._versions: dict[str, list[Version]] = defaultdict(lambda: [Version(-math.inf, b"")])
        self._replacements: list[Replacement] = []

    @property
    def now(self) -> float:
        """The present time."""
        return self._sim.loop.now + self.skipped

    def content(self, volume: str) -> bytes:
        """Return what the volume had when its application last saw it."""
        return self._versions[volume][-1].content

    def read(self, stack: str, volume: str, content: bytes) -> None:
        """Record what an application has found in its volume."""
        last = self._versions[volume][-1]
        if content == last.content:
            return
        self._sim.trace.emit("model", f"{volume} had {describe(last.content)}, and has {describe(content)}")
        if others := stacks_in(content) - {stack, self.clones.get(stack)}:
            self._sim.report_violation("own-rows", f"volume {volume} has rows of stack {min(others)}")
        self._versions[volume].append(Version(self.now, content))
        if not _only_unacknowledged_lost(last.content, content):
            self._replacements.append(Replacement(volume, last.content, content, last.at, self.now))

    def write(self, volume: str, row: bytes) -> None:
        """Record a new row."""
        self._versions[volume].append(Version(self.now, self.content(volume) + row + b"\n"))

    def lacking(self, volumes: Iterable[str], stored: Set[bytes], start: float, end: float) -> list[str]:
        """Return the volumes of which `stored` lacks every version from between `start` and `end`."""
        kept = (one for one in volumes if one not in self.abandoned)
        return [one for one in kept if stored.isdisjoint(self.between(one, start, end))]

    def between(self, volume: str, start: float, end: float = math.inf) -> frozenset[bytes]:
        """Return each content that the volume had from `start` until just before `end`."""
        found = set()
        for version in reversed(self._versions[volume]):
            if version.at < end:
                found.add(version.content)
            if version.at < start:
                break
        return frozenset(found)

    def coexisted(self, contents: Mapping[str, bytes]) -> bool:
        """Return whether there was a time at which the volumes had these contents."""
        for name, content in contents.items():
            for at in (one.at for one in self._versions[name] if one.content == content):
                then = {other: self.between(other, at, math.nextafter(at, math.inf)) for other in contents}
                if all(contents[other] in then[other] for other in contents):
                    return True
        return not contents

    def take_replacements(self) -> list[Replacement]:
        """Return the replacements since the last call."""
        taken, self._replacements = self._replacements, []
        return [one for one in taken if one.volume not in self.abandoned]

    def check_outcome(
        self, promised: Contents, replacements: list[Replacement], start: float, *, succeeded: bool
    ) -> Iterator[tuple[str, str]]:
        """Yield the rule and the details of each violation by a command that began at `start`."""
        for one in replacements:
            change = f"volume {one.volume} went from {describe(one.old)} to {describe(one.new)}"
            if one.volume not in promised:
                yield "no-lost-row", f"{change}, which nobody asked for"
            elif one.new not in promised[one.volume]:
                yield "exact-rows", f"{change}, instead of {describe_all(promised[one.volume])}"
        missed = [name for name, wanted in promised.items() if wanted.isdisjoint(self.between(name, start))]
        missed = [name for name in missed if name not in self.abandoned]
        if missed and succeeded:
            yield (
                "exact-rows",
                f"it succeeded, but volume {missed[0]} lacks {describe_all(promised[missed[0]])}",
            )
        if missed and replacements:
            yield "one-instant", f"volume {replacements[0].volume} went back, and {missed[0]} did not"
        if replacements:
            first = min(replacements, key=lambda one: one.at)
            last = max(replacements, key=lambda one: one.since)
            if last.since > first.at:
                yield "one-instant", f"the old {last.volume} was written to after the new {first.volume}"


def _only_unacknowledged_lost(old: bytes, new: bytes) -> bool:
    lost = old.removeprefix(new).splitlines()
    return old.startswith(new) and all(row.endswith(UNACKNOWLEDGED) for row in lost)
