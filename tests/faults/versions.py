"""Another version of swarmpy: a copy of this one with what a next one usually brings.

What belongs here: the differences, and making the copy. What does not: who runs it, and when (upgrades.py).
"""

from __future__ import annotations

import shutil
from pathlib import Path

import swarmpy

HERE = Path(swarmpy.__file__).parent
MARK = "next-"
"""How its version begins."""
NEWS = "motto"
"""The label of a service by which somebody asks for what only the next version has."""

_VIPS = "    vips: tuple[Vip, ...] = ()\n"
_PORTS = "        ports=published.resolve(world, command.id, spec.ports, ()),\n"
_BEAT = "                await channel.send(m.to_body(m.Beat("
_BEATEN = "                self._tell_of_lost(session, message.lost)\n"
_UP, _DOWN = "Up = Beat |", "Down = (\n"
_MESSAGE = 'class {0}(msgspec.Struct, frozen=True, tag="{0}"):\n    mood: str = "fine"\n\n\n'
_REMOVED, _INDEX = '    "removed": {"term": _natural},\n', '    "index": Core.on_index,\n'
_CONNECTED = "        self._SyncObj__onNodeConnected(node)\n"

EDITS = (
    ("__init__.py", '__version__ = "', f'__version__ = "{MARK}'),
    # Nodes say more of themselves, which every leader writes down.
    (
        "model/objects.py",
        '    swarmpy_version: str = ""\n',
        '    swarmpy_version: str = ""\n    mood: str = ""\n',
    ),
    ("agent/description.py", "swarmpy_version=__version__,", 'swarmpy_version=__version__, mood="fine",'),
    # Services have something new, if somebody asks for it: then earlier versions cannot read them.
    ("model/objects.py", _VIPS, f'{_VIPS}    {NEWS}: str = ""\n'),
    ("plan/admission/service.py", _PORTS, f'{_PORTS}        {NEWS}=spec.labels.get("{NEWS}", ""),\n'),
    # What nodes are told of networks may say more, too; nobody asks for that.
    (
        "model/network_tables.py",
        "    serving: bool = False\n",
        "    serving: bool = False\n    weight: int = 0\n",
    ),
    ("model/network_tables.py", "    sending: int = 0\n", '    sending: int = 0\n    colour: str = ""\n'),
    # Agents, leaders and members of the log have new things to say, with every beat and every connection.
    ("model/messages.py", _UP, f"{_MESSAGE.format('Yawn')}Up = Yawn | Beat |"),
    ("model/messages.py", _DOWN, f"{_MESSAGE.format('Wink')}{_DOWN}    Wink |\n"),
    ("agent/session.py", _BEAT, f"                await channel.send(m.to_body(m.Yawn()))\n{_BEAT}"),
    ("manager/dispatcher/dispatcher.py", _BEATEN, f"                await session.send(m.Wink())\n{_BEATEN}"),
    ("adapters/raft/consensus/messages.py", _REMOVED, f'{_REMOVED}    "yawn": {{"term": _natural}},\n'),
    ("adapters/raft/consensus/core.py", _INDEX, f'{_INDEX}    "yawn": lambda *_: None,\n'),
    (
        "adapters/raft/consensus/core.py",
        _CONNECTED,
        f'{_CONNECTED}        self.send(node, "yawn", term=self.term)\n',
    ),
    # Snapshots are taken sooner, so that the way back need not wait for ten thousand writes.
    ("adapters/raft/settings.py", "snapshot_entries: int = 10_000", "snapshot_entries: int = 200"),
)
"""File, what stands there once, and what takes its place."""


def make_next(directory: Path) -> Path:
    """Make the next version in the folder; what PYTHONPATH has to be for it. Raises ValueError where this one has
    changed so that a difference has no place any more."""
    shutil.copytree(HERE, directory / "swarmpy", ignore=shutil.ignore_patterns("__pycache__"))
    for name, old, new in EDITS:
        path = directory / "swarmpy" / name
        text = path.read_text()
        if text.count(old) != 1:
            raise ValueError(f"{name} has {text.count(old)} times what the next version changes: {old!r}")
        path.write_text(text.replace(old, new))
    return directory
