"""The stream kinds with which nodes store their volumes in a repository, and their messages.

| Kind | Parameters | Messages from the agent (<) and from the manager (>) |
|---|---|---|
| `PROBE` | `ProbeParams` | < `end` with the ID of a small restic snapshot |
| `SAVE` | `SaveParams` | < `ready`; > `freeze` with the parents by volume; < `frozen`; > `thaw`; |
| | | < `end` with an `Outcome` for each volume |
| `CLEAN` | `CleanParams` | < `end` |
| `LOCKS` | `locks`, of `Lock` | < `end` with the locks whose process has ended |
| `RELAY` | | < `url`; then for each of restic's requests: < `request`, its body as `data`, `end`; |
| | | > `status` and `size`, `data`, `end` with whether it is complete, each with the `id` |

During a `SAVE`, the agent also sends `progress` at any time. It stops as soon as the stream ends.
"""

from __future__ import annotations

import msgspec

from swarmpy.model.objects import Repository

PROBE, SAVE, CLEAN, LOCKS = KINDS = ("snapshot.probe", "snapshot.save", "snapshot.clean", "snapshot.locks")
RELAY = "snapshot.relay"
FREEZE, UNCHANGED, COMMAND, EXCLUDED = "freeze", "unchanged", "command", "excluded"
"""How a volume was read: from a copy, directly with no write meanwhile, directly after a command, or not."""


class ProbeParams(msgspec.Struct, frozen=True, kw_only=True):
    """Tests that the node can write to a repository."""

    repository: Repository
    host: str
    snapshot_id: str


class SaveParams(msgspec.Struct, frozen=True, kw_only=True):
    """Stores volumes as they are at one instant. The timeouts are in seconds."""

    repository: Repository | None = None
    """For all volumes, if the node does not use the gateway."""
    repositories: dict[str, Repository] = {}
    """By volume, at the gateway."""
    host: str
    snapshot_id: str
    node_name: str
    volumes: tuple[str, ...]
    freeze_timeout: float
    command_timeout: float
    commands: dict[str, str] = {}
    """By service ID, what runs in its tasks instead of a freeze."""
    needs_command: tuple[str, ...] = ()
    """The volumes of tasks that have a command and should be running. Without it, they hold an old result."""
    changing: tuple[str, ...] = ()
    """The volumes that changed during an earlier attempt, and are therefore copied."""


class Parent(msgspec.Struct, frozen=True):
    """A volume's previous restic snapshot, and how that was read."""

    restic_id: str
    method: str


class Outcome(msgspec.Struct, frozen=True, kw_only=True):
    """What became of one volume. With `disturbed`, another attempt may succeed. `frozen_for` is in ns."""

    name: str
    restic_id: str = ""
    method: str = ""
    size: int = 0
    added: int = 0
    frozen_for: int = 0
    error: str = ""
    disturbed: bool = False


class CleanParams(msgspec.Struct, frozen=True, kw_only=True):
    """Removes the local copies of all volumes but `keep`."""

    keep: tuple[str, ...] = ()


class StorageRequest(msgspec.Struct, frozen=True):
    """A request of restic's REST protocol. `range` is the header of that name."""

    id: int
    method: str
    path: str
    range: str = ""
