"""Builds a synthetic next version of swarmpy: a copy of this one with the changes typical of a release."""

import shutil
from pathlib import Path

import swarmpy

PACKAGE_DIR = Path(swarmpy.__file__).parent
VERSION_PREFIX = "next-"
"""Prefix of its version string."""
NEW_FEATURE = "motto"
"""The service label that enables a feature that only the next version has."""

_VIPS = "    vips: tuple[Vip, ...] = ()\n"
_PORTS = "        ports=ports.resolve(state, command.id, spec.ports, ()),\n"
_HEARTBEAT = "                await channel.send(\n                    m.to_body(\n                        m.Heartbeat("
_ON_HEARTBEAT = "                self._log_unreachable_peers(session, message.unreachable)\n"
_AGENT_MESSAGE, _LEADER_MESSAGE = "AgentMessage = (\n", "LeaderMessage = (\n"
_MESSAGE = 'class {0}(msgspec.Struct, frozen=True, tag="{0}"):\n    mood: str = "fine"\n\n\n'
_REMOVED, _INDEX = '    "removed": {"term": _is_uint},\n', '    "index": Core.on_index,\n'
_CONNECTED = "        self._SyncObj__onNodeConnected(node)\n"

EDITS = (
    ("__init__.py", '__version__ = "', f'__version__ = "{VERSION_PREFIX}'),
    # A new node description field, which every leader commits.
    (
        "model/objects/nodes.py",
        '    swarmpy_version: str = ""\n',
        '    swarmpy_version: str = ""\n    mood: str = ""\n',
    ),
    ("agent/description.py", "swarmpy_version=__version__,", 'swarmpy_version=__version__, mood="fine",'),
    # A new opt-in service field. Older versions cannot read services that use it.
    ("model/objects/services.py", _VIPS, f'{_VIPS}    {NEW_FEATURE}: str = ""\n'),
    (
        "plan/admission/service.py",
        _PORTS,
        f'{_PORTS}        {NEW_FEATURE}=spec.labels.get("{NEW_FEATURE}", ""),\n',
    ),
    # New network table fields, which are never set.
    (
        "model/network/tables.py",
        "    serving: bool = False\n",
        "    serving: bool = False\n    weight: int = 0\n",
    ),
    ("model/network/tables.py", "    sending: int = 0\n", '    sending: int = 0\n    colour: str = ""\n'),
    # New agent, leader and Raft messages, sent with every heartbeat and connection.
    ("model/messages.py", _AGENT_MESSAGE, f"{_MESSAGE.format('Yawn')}{_AGENT_MESSAGE}    Yawn |\n"),
    ("model/messages.py", _LEADER_MESSAGE, f"{_MESSAGE.format('Wink')}{_LEADER_MESSAGE}    Wink |\n"),
    (
        "agent/session.py",
        _HEARTBEAT,
        f"                await channel.send(m.to_body(m.Yawn()))\n{_HEARTBEAT}",
    ),
    (
        "manager/dispatcher/dispatcher.py",
        _ON_HEARTBEAT,
        f"                await session.send(m.Wink())\n{_ON_HEARTBEAT}",
    ),
    ("adapters/raft/consensus/messages.py", _REMOVED, f'{_REMOVED}    "yawn": {{"term": _is_uint}},\n'),
    ("adapters/raft/consensus/core.py", _INDEX, f'{_INDEX}    "yawn": lambda *_: None,\n'),
    (
        "adapters/raft/consensus/core.py",
        _CONNECTED,
        f'{_CONNECTED}        self.send(node, "yawn", term=self.term)\n',
    ),
    # Snapshot sooner, so that a downgrade need not wait for 10,000 writes.
    ("adapters/raft/settings.py", "snapshot_entries: int = 10_000", "snapshot_entries: int = 200"),
)
"""(file, text that occurs exactly once in it, replacement)."""


def make_next(directory: Path) -> Path:
    """Build the next version in `directory` and return its PYTHONPATH.

    Raises ValueError if an edit no longer matches the source.
    """
    shutil.copytree(PACKAGE_DIR, directory / "swarmpy", ignore=shutil.ignore_patterns("__pycache__"))
    for name, old, new in EDITS:
        path = directory / "swarmpy" / name
        text = path.read_text()
        if text.count(old) != 1:
            raise ValueError(f"{name} has {text.count(old)} times what the next version changes: {old!r}")
        path.write_text(text.replace(old, new))
    return directory
