"""Moves the containers' output from the Engine's files into the store, at a bounded rate.

What cannot be stored yet waits in the Engine's files. The methods block, and raise OSError.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import groupby
from pathlib import Path

import msgspec

from swarmpy.adapters.linux.inotify import DirectoryWatch
from swarmpy.features.history.adapter.json_file import MAX_BACKLOG_BYTES, ContainerLog, Cursor
from swarmpy.features.history.adapter.log_store import LogStore
from swarmpy.features.history.plan.log_retention import account_of, fold_gaps
from swarmpy.features.history.port.logs import Containers
from swarmpy.model import decoding
from swarmpy.model.streams.kept_logs import DROPPED, Chunk, Line, Source
from swarmpy.ports import Clock

NODE_BYTES = 4 << 20
SERVICE_BYTES = 3 << 20
"""How much of the Engine's files one pass reads, in all and for one service."""
MAX_EARLIER_TASKS = 20
"""How many of the tasks that ran in one container are remembered, for lines that are read late."""


class _Saved(msgspec.Struct, frozen=True):
    """The saved state of one container. If `source` is None, the container is excluded from recording."""

    source: Source | None = None
    cursor: Cursor | None = None
    read_until: int = 0
    earlier: tuple[Source, ...] = ()


@dataclass(slots=True)
class _Reader:
    source: Source
    log: ContainerLog
    read_until: int
    """The time of the last line that was read, where a gap would begin."""
    is_watched: bool
    earlier: tuple[Source, ...] = ()
    """The tasks that ran in the container before `source`, newest first."""

    def source_of(self, line: Line) -> Source:
        sources = (self.source, *self.earlier)
        return next((one for one in sources if line[0] >= one.started), sources[-1])


class OutputRecorder:
    """Records the containers' output, and saves in `path` how far each log has been read.

    The cursors are saved after the lines are stored, so a restart may read some lines again. Such lines are
    still shown only once.
    """

    def __init__(self, store: LogStore, path: Path, clock: Clock) -> None:
        self._store = store
        self._path = path
        self._clock = clock
        self._readers: dict[str, _Reader] = {}
        self._saved: dict[str, _Saved] = {}
        with suppress(OSError, ValueError, msgspec.MsgspecError):
            self._saved = decoding.from_json(path.read_bytes(), dict[str, _Saved])
        self._written = dict(self._saved)
        self._unstored: list[Chunk] = []
        """What was read but could not be stored. Nothing more is read until it is."""
        self.gaps: list[Chunk] = []
        """The gaps that are not stored yet."""
        self._passes = 0
        self._watch = DirectoryWatch()
        self._quiet: Containers | None = None
        """The containers of the last pass, if that found nothing to do and all their logs are watched."""

    def is_quiet(self, containers: Containers) -> bool:
        """Return whether a pass would do nothing. This does not block, so it needs no thread."""
        if self._quiet != containers or self._watch.take_changes():
            self._quiet = None
        return self._quiet is not None

    def hold(self, engine_root: str, containers: Containers) -> None:
        """Begin to read the containers that are new, and open all files that they have by now."""
        self._quiet = None
        for key, source in containers.items():
            if source is None:
                self._exclude(key)
                continue
            saved = self._saved.setdefault(key, _Saved(source, None, source.started))
            if saved.source is None:
                continue
            if key not in self._readers:
                path = Path(engine_root, "containers", key, f"{key}-json.log")
                log = ContainerLog(path, saved.source.key, saved.cursor)
                self._readers[key] = _Reader(
                    saved.source, log, saved.read_until, self._watch.add(path.parent), saved.earlier
                )
            if source.task != saved.source.task:
                self._hand_over(key, source)
            if self._readers[key].log.refresh():
                self._note_gap(self._readers[key], 0)

    def _hand_over(self, key: str, source: Source) -> None:
        """Attribute the container's next lines to a new task, and save that at once.

        Otherwise, lines that are read again after a restart would be stored a second time, under another
        task.
        """
        reader = self._readers[key]
        reader.earlier = (reader.source, *reader.earlier)[:MAX_EARLIER_TASKS]
        reader.source = source
        self._saved[key] = msgspec.structs.replace(self._saved[key], source=source, earlier=reader.earlier)
        self.save()

    def record(self, engine_root: str, containers: Containers) -> None:
        """Do one pass over the containers, and over the removed ones that still have unread lines."""
        self.hold(engine_root, containers)
        if self._is_caught_up(containers):
            if all(reader.is_watched for reader in self._readers.values()):
                self._quiet = dict(containers)
            return
        can_store = self._store.files.has_room()
        self._limit_backlogs(containers, is_stalled=bool(self._unstored) or not can_store)
        if can_store:
            self._unstored = self._unstored or self._read()
            self._store.add([*self._unstored, *self.gaps], needs_copy=True)
            self._unstored = []
            self.gaps = []

    def _is_caught_up(self, containers: Containers) -> bool:
        if self._unstored or self.gaps or self._saved.keys() != containers.keys():
            return False
        return not any(reader.log.backlog for reader in self._readers.values())

    def _limit_backlogs(self, containers: Containers, *, is_stalled: bool) -> None:
        """Skip the lines of logs that are too far behind, and close the finished logs of removed containers.

        A removed container's files take disk space for as long as they are open. So the removed containers of
        one service share one limit, and the earliest containers of a crash loop have priority.
        """
        held = Counter[str]()
        for key, reader in self._readers.items():
            allowed = MAX_BACKLOG_BYTES
            if key not in containers:
                account = account_of(reader.source)
                allowed = 0 if is_stalled else max(0, allowed - held[account])
                held[account] += reader.log.backlog
            if skipped := reader.log.skip_excess(allowed):
                self._note_gap(reader, skipped)
        for key in self._saved.keys() - containers.keys():
            if key not in self._readers or not self._readers[key].log.backlog:
                self._close_reader(key)
                del self._saved[key]

    def _read(self) -> list[Chunk]:
        """Read a block for each service in turn, beginning with another in each pass."""
        waiting = defaultdict[str, deque[_Reader]](deque)
        for reader in sorted(self._readers.values(), key=lambda one: one.read_until):
            if reader.log.backlog:
                waiting[account_of(reader.source)].append(reader)
        self._passes += 1
        turns = deque(sorted(waiting))
        turns.rotate(self._passes)
        used = Counter[str]()
        chunks = self._unstored  # so that an error loses nothing that was read before it
        while turns and used.total() < NODE_BYTES:
            account = turns.popleft()
            reader = waiting[account].popleft()
            before = reader.log.backlog
            if lines := reader.log.read():
                reader.read_until = lines[-1][0]
                chunks += self._pack(reader, lines)
            used[account] += max(1024, before - reader.log.backlog)
            if reader.log.backlog:
                waiting[account].append(reader)
            if waiting[account] and used[account] < SERVICE_BYTES:
                turns.append(account)
        return chunks

    def _pack(self, reader: _Reader, lines: list[Line]) -> Iterator[Chunk]:
        if not reader.earlier:
            return self._store.pack(reader.source, lines)
        return (
            chunk
            for source, own in groupby(lines, reader.source_of)
            for chunk in self._store.pack(source, [(line[0], source.key, *line[2:]) for line in own])
        )

    def up_to_date(self) -> list[Source]:
        """Return the tasks whose lines were all stored in the last pass."""
        if self._unstored:
            return []
        read = (one for one in self._readers.values() if one.log.exists and not one.log.backlog)
        return [source for one in read for source in (one.source, *one.earlier)]

    def unrecorded(self) -> list[Source]:
        """Return the tasks that have no file to read."""
        return [reader.source for reader in self._readers.values() if not reader.log.exists]

    def _note_gap(self, reader: _Reader, lines: int) -> None:
        now = self._clock.now()
        gap = Chunk(reader.source, min(reader.read_until, now), now, lines, missing=DROPPED)
        self.gaps = fold_gaps([*self.gaps, gap])

    def _exclude(self, key: str) -> None:
        """Stop recording a container for good, and save that at once.

        After a restart, the service that opted out may be gone, so the decision could not be made again.
        """
        if self._saved.get(key) != _Saved():
            self._close_reader(key)
            self._saved[key] = _Saved()
            self.save()

    def _close_reader(self, key: str) -> None:
        if key in self._readers:
            self._readers.pop(key).log.close()

    def save(self) -> None:
        """Make the stored lines durable, and then write the cursors."""
        self._quiet = None
        self._store.files.close()
        if not self._unstored and not self.gaps:
            for key, reader in self._readers.items():
                self._saved[key] = _Saved(reader.source, reader.log.cursor, reader.read_until, reader.earlier)
        if self._saved != self._written:
            self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            temporary = self._path.with_suffix(".new")
            temporary.write_bytes(msgspec.json.encode(self._saved))
            temporary.replace(self._path)
            self._written = dict(self._saved)

    def close(self) -> None:
        """Save the cursors, and close the Engine's files."""
        try:
            self.save()
        finally:
            self._watch.close()
            for key in list(self._readers):
                self._close_reader(key)
