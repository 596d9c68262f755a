"""Writes restic repositories of version 2 directly. restic itself would need hours for a week of snapshots."""

import hashlib
import os
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path

from msgspec.json import encode

from swarmpy.features.history.adapter.chunks import _zstd
from swarmpy.features.snapshots.adapter.restic.keys import MasterKey

Tree = Mapping[str, "bytes | Tree"]
COMPRESSED = {"data": b"\2", "tree": b"\3"}
"""The types of the entries in a pack's header."""


def _hash(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def _time(at: int) -> str:
    return datetime.fromtimestamp(at // 10**9, UTC).isoformat()


class RepositoryWriter:
    """A new repository, with a copy in each of `folders`. As with restic, a snapshot adds packs and an index."""

    def __init__(self, folders: Sequence[Path], password: str, at: int) -> None:
        self._folders = folders
        keys = MasterKey.generate()
        self._seal = keys.seal
        self._blobs: set[str] = set()
        self._packs: list[object] = []
        self._at = at
        self._store("keys", keys.key_file(password))
        self._write("config", keys.config_file(2))

    def snapshot(self, at: int, host: str, tags: Iterable[str], tree: Tree) -> str:
        """Store a snapshot, and return its ID."""
        self._at = at
        root = self._tree(tree)
        if self._packs:
            self._document("index", {"packs": self._packs})
            self._packs = []
        paths = [f"/{name}" for name in tree]
        fields = {"time": _time(at), "tree": root, "paths": paths, "hostname": host, "tags": list(tags)}
        return self._document("snapshots", fields)

    def _tree(self, tree: Tree) -> str:
        nodes = []
        for name, item in sorted(tree.items()):
            if isinstance(item, bytes):
                node = {
                    "type": "file",
                    "mode": 0o644,
                    "size": len(item),
                    "content": [self._blob("data", item)],
                }
            else:
                node = {"type": "dir", "mode": 1 << 31 | 0o755, "subtree": self._tree(item)}
            nodes.append({"name": name, **dict.fromkeys(("mtime", "atime", "ctime"), _time(0)), **node})
        return self._blob("tree", encode({"nodes": nodes}) + b"\n")

    def _blob(self, kind: str, data: bytes) -> str:
        if (key := _hash(data)) not in self._blobs:
            self._blobs.add(key)
            sealed = self._seal(_zstd.compress(data, 1))
            lengths = len(sealed).to_bytes(4, "little") + len(data).to_bytes(4, "little")
            header = self._seal(COMPRESSED[kind] + lengths + bytes.fromhex(key))
            pack = self._store("data", sealed + header + len(header).to_bytes(4, "little"))
            blob = {
                "id": key,
                "type": kind,
                "offset": 0,
                "length": len(sealed),
                "uncompressed_length": len(data),
            }
            self._packs.append({"id": pack, "blobs": [blob]})
        return key

    def _document(self, kind: str, value: object) -> str:
        return self._store(kind, self._seal(b"\2" + _zstd.compress(encode(value), 1)))

    def _store(self, kind: str, content: bytes) -> str:
        key = _hash(content)
        self._write(f"data/{key[:2]}/{key}" if kind == "data" else f"{kind}/{key}", content)
        return key

    def _write(self, name: str, content: bytes) -> None:
        for path in (folder / name for folder in self._folders):
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
            os.utime(path, ns=(self._at, self._at))
