"""The seal: what tells our rule set, as we left it, from one that others touched.

What belongs here: reading a table's shape out of the kernel, labelling it. What does not: the rules' text.

After each transaction an empty chain is added, whose name holds the digest of what was applied and
that of the table's shape: chains, rules and the entries of maps, with their handles. Handles are never given
twice, so that whatever is removed, added or replaced changes the shape. A transaction takes the seal away, so
that one that was cut short by a crash has none. Nothing is kept outside the kernel.

Messages are hashed as they come: taking a thousand services apart would cost a hundred milliseconds. And as
long as the kernel's generation of rules is the one that our seal made, there is nothing to read at all. So
where many tables change at once they get a quick seal first, which names that generation instead of the
shape: it costs a third, and breaks with any change in the namespace.

Uses raw netlink because the replies are hashed as bytes, on a container's start path.
"""

from __future__ import annotations

import errno
import hashlib
import struct
from collections.abc import Sequence
from dataclasses import dataclass

from swarmpy.adapters.linux import netlink
from swarmpy.adapters.linux.netlink import Netlink, attributes, read_string, string
from swarmpy.adapters.nftables import libnftables

_NFT = 10 << 8
_GET_TABLE, _GET_CHAIN, _GET_RULE, _GET_ELEMENTS, _GET_GENERATION = (
    _NFT | kind for kind in (1, 4, 7, 13, 16)
)
_INET = struct.pack("=BBH", 1, 0, 0)
_MISSING = (errno.ENOENT,)
_MARKER_PREFIX, _PROVISIONAL_TAG = "seal_", "now"
_HEADER_SIZE = len(_INET)


@dataclass(frozen=True, slots=True)
class Fingerprint:
    """What the kernel has. `chains`: names of all chains of the table but the seal, () for no table."""

    chains: tuple[str, ...] = ()
    label: str = ""
    """Digest of what was applied; "" where the rule set is not as it was left."""
    env_digest: str = ""
    """Digest of what was true around the rule set when it was sealed."""
    markers: tuple[str, ...] = ()
    """Names of the chains that are seals, the last one made last."""
    generation: int = 0
    """Of the kernel's rules when they were sealed by us; 0 for unknown."""
    provisional: bool = False
    """Whether a lasting seal is still to be made."""

    def delete_commands(self, table: str) -> str:
        """The commands that take the seals away."""
        return "".join(f"delete chain {table} {marker}\n" for marker in self.markers)


def digest(value: object) -> str:
    """Short digest of anything that prints the same when it is the same."""
    return hashlib.blake2b(repr(value).encode(), digest_size=8).hexdigest()


def read(table: str, maps: Sequence[str], cached: Fingerprint | None = None) -> Fingerprint:
    """The seal of a table (family inet) in the thread's namespace. `maps` are the table's maps, `left` is
    what `write` or `quick` returned: it is believed if no rule of the namespace changed since, and it is that
    one."""
    with Netlink(netlink.NETFILTER) as nl:
        generation = _generation(nl)
        if cached and cached.generation == generation:
            request = _INET + string(1, table) + string(3, cached.markers[-1])
            if nl.get(_GET_CHAIN, request, ignore=_MISSING):
                return cached
    chains, structure, markers = _read_structure(table, maps)
    for marker in markers:
        match marker.split("_"):
            case [_, label, stored, env_digest] if stored == structure:
                return Fingerprint(chains, label, env_digest, markers)
            case [_, label, stored, env_digest] if stored == f"{_PROVISIONAL_TAG}{generation}":
                return Fingerprint(chains, label, env_digest, markers, generation, provisional=True)
    return Fingerprint(chains, markers=markers)


def write(
    table: str, maps: Sequence[str], label: str, env_digest: str, *, expected_generation: int = 0
) -> Fingerprint:
    """Seal the table as it is now; not if it is another generation of rules than `since` (0: any)."""
    with Netlink(netlink.NETFILTER) as nl:
        before = _generation(nl)
        chains, structure, markers = _read_structure(table, maps)
        if expected_generation not in (0, before):
            return Fingerprint(chains, markers=markers)
        chain = f"{_MARKER_PREFIX}{label}_{structure}_{env_digest}"
        libnftables.run(f"add chain inet {table} {chain}\n")
        after = _generation(nl)
    # anything else means that others changed rules meanwhile
    return Fingerprint(chains, label, env_digest, (*markers, chain), after if after == before + 1 else 0)


def write_provisional(table: str, chains: tuple[str, ...], label: str, env_digest: str) -> Fingerprint:
    """Seal the table, whose chains are these, until any rule of the namespace changes."""
    with Netlink(netlink.NETFILTER) as nl:
        generation = _generation(nl) + 1
        chain = f"{_MARKER_PREFIX}{label}_{_PROVISIONAL_TAG}{generation}_{env_digest}"
        libnftables.run(f"add chain inet {table} {chain}\n")
        unchanged = _generation(nl) == generation
    return Fingerprint(chains, label, env_digest, (chain,), generation if unchanged else 0, provisional=True)


def _generation(nl: Netlink) -> int:
    reply = nl.get(_GET_GENERATION, _INET) or b""
    return int.from_bytes(attributes(reply[_HEADER_SIZE:]).get(1, b""))


def _read_structure(table: str, maps: Sequence[str]) -> tuple[tuple[str, ...], str, tuple[str, ...]]:
    """(names of chains, digest of the shape, names of seals)."""
    table_attr = string(1, table)
    structure = hashlib.blake2b(digest_size=8)
    names: list[str] = []
    markers: list[str] = []
    with Netlink(netlink.NETFILTER) as nl:
        for body in _dump(nl, _GET_CHAIN):
            if not body.startswith(table_attr):
                continue
            chain_name = next(
                read_string(value) for kind, value in netlink.iter_attributes(body) if kind == 3
            )
            if chain_name.startswith(_MARKER_PREFIX):
                markers.append(chain_name)
            else:
                names.append(chain_name)
                structure.update(body)
        if not names:
            return (), "", ()
        for body in _dump(nl, _GET_TABLE):
            if body.startswith(table_attr):
                # a table may be told to sleep; how many parts it has counts the seal too
                structure.update(attributes(body).get(2, b""))
        structure.update(b"".join(_dump(nl, _GET_RULE, table_attr)))
        for item in maps:
            elements: list[bytes] = []
            for body in _dump(nl, _GET_ELEMENTS, table_attr, string(2, item)):
                elements += [payload for _, payload in netlink.iter_attributes(attributes(body).get(3, b""))]
            structure.update(b"".join(sorted(elements)))
    return tuple(names), structure.hexdigest(), tuple(markers)


def _dump(nl: Netlink, kind: int, *parts: bytes) -> list[bytes]:
    replies = nl.dump(kind, _INET + b"".join(parts), ignore=_MISSING)
    return [reply[_HEADER_SIZE:] for reply in replies]
