"""External consistency checkers: no acknowledged write is lost and no read is stale.

A register has one writer, which writes 1, 2, 3 and so on, each after the previous one is acknowledged. The
order of values is therefore known. A history is linearizable exactly when no read returns less than what was
acknowledged or read before it started, or more than what was sent before it ended.
"""

import threading
from dataclasses import dataclass, field


@dataclass(slots=True)
class Register:
    """Checks one register from its events in real-time order. Thread-safe."""

    name: str
    acked: int = 0
    begun: int = 0
    read: int = 0
    """The largest value returned by a completed read."""
    reads: int = 0
    problems: list[str] = field(default_factory=list)
    lock: threading.Lock = field(default_factory=threading.Lock)

    def write_begins(self, value: int) -> None:
        """Record that `value` is about to be sent for the first time."""
        with self.lock:
            self.begun = max(self.begun, value)

    def write_acked(self, value: int) -> None:
        """Record that the write of `value` was acknowledged."""
        with self.lock:
            self.acked = max(self.acked, value)

    def read_begins(self) -> tuple[int, int]:
        """Return the lower bounds for a read that starts now: the last acknowledged and last read values."""
        with self.lock:
            return self.acked, self.read

    def read_ends(self, floor: tuple[int, int], value: int, who: str) -> None:
        """Check the `value` returned by a read against its `floor`."""
        acked, read = floor
        with self.lock:
            self.reads += 1
            if value < max(acked, read):
                what = f"{acked} was acknowledged" if value < acked else f"{read} was read"
                self.problems.append(f"{self.name}: {who} read {value} after {what}")
            if value > self.begun:
                self.problems.append(f"{self.name}: {who} read {value}, which nobody wrote")
            self.read = max(self.read, value)


@dataclass(slots=True)
class ObjectTracker:
    """Tracks which created and removed objects must or must not exist. Thread-safe."""

    made: set[str] = field(default_factory=set)
    """Objects whose creation was acknowledged and whose removal has not started."""
    gone: set[str] = field(default_factory=set)
    """Objects whose removal was acknowledged."""
    lock: threading.Lock = field(default_factory=threading.Lock)

    def create_acked(self, name: str) -> None:
        """Record that the creation was acknowledged."""
        with self.lock:
            self.made.add(name)

    def removal_begins(self, name: str) -> None:
        """Record that the object may be gone from now on."""
        with self.lock:
            self.made.discard(name)

    def removal_acked(self, name: str) -> None:
        """Record that the removal was acknowledged."""
        with self.lock:
            self.gone.add(name)

    def look(self) -> tuple[frozenset[str], frozenset[str]]:
        """Return the names that a list started now must contain, unless removed meanwhile, and must not
        contain.
        """
        with self.lock:
            return frozenset(self.made), frozenset(self.gone)

    def contradictions(self, before: tuple[frozenset[str], frozenset[str]], listed: set[str]) -> list[str]:
        """Return the violations in a list that was requested after `before` was taken."""
        made, gone = before
        with self.lock:
            lost = (made & self.made) - listed
        back = gone & listed
        return [f"{name} was made, and is not there" for name in sorted(lost)] + [
            f"{name} was removed, and is there" for name in sorted(back)
        ]
