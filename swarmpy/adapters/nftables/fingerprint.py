"""Drift detection for nftables tables, with a fingerprint stored in a chain name.

After each full update, an empty marker chain is added. Its name holds the digest of the applied input and the
digest of the table's structure: chains, rules and map elements, with their handles. Handles are never reused,
so any removal, addition or replacement changes the structure. Each transaction deletes the marker, so an
update interrupted by a crash leaves none. Nothing is stored outside the kernel.

Netlink replies are hashed unparsed, because parsing a thousand services would take 100 ms. While the ruleset
generation is the one at which the marker last matched, the table is not read at all. An incremental update,
which every container repeats, includes a provisional marker in its own transaction. That records the
generation instead of the structure, so any ruleset change in the namespace invalidates it until it is
finalized.

Uses raw netlink because the replies are hashed as bytes, on a container's start path.
"""

import errno
import hashlib
import struct
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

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
_MAX_CACHED = 4096
_CHAIN_PADDING, _RULE_PADDING = netlink.attribute(9, b""), netlink.attribute(8, b"")
"""Where unaligned access is slow, the kernel inserts these, depending on a reply's position in the dump."""


@dataclass(frozen=True, slots=True)
class Fingerprint:
    """A table's state in the kernel. `chains` lists all chains except markers; () if there is no table."""

    chains: tuple[str, ...] = ()
    label: str = ""
    """Digest of the applied input; "" if the ruleset has drifted."""
    env_digest: str = ""
    """Digest of related state outside the ruleset, such as routes and sysctls, when the marker was
    written.
    """
    markers: tuple[str, ...] = ()
    """Names of the marker chains, oldest first."""
    generation: int = 0
    """A ruleset generation at which the marker matched; 0 if unknown."""
    provisional: bool = False
    """Whether the marker is provisional and still has to be followed by a full one."""

    def delete_commands(self, table: str) -> str:
        """Return commands that delete the marker chains."""
        return "".join(f"delete chain {table} {marker}\n" for marker in self.markers)


def digest(value: object) -> str:
    """Return a short digest of `repr(value)`. Equal values must have equal reprs."""
    return hashlib.blake2b(repr(value).encode(), digest_size=8).hexdigest()


def read(table: str, maps: Sequence[str], cached: Fingerprint | None = None) -> Fingerprint:
    """Read the fingerprint of an inet table in the calling thread's namespace.

    `maps` names the table's maps and sets. `cached` is the last result of `read`, `write` or `update`. It
    is reused if the ruleset generation is unchanged and its marker exists.
    """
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
                return Fingerprint(chains, label, env_digest, markers, generation)
            case [_, label, stored, env_digest] if stored == f"{_PROVISIONAL_TAG}{generation}":
                return Fingerprint(chains, label, env_digest, markers, generation, provisional=True)
    return Fingerprint(chains, markers=markers)


def write(
    table: str, maps: Sequence[str], label: str, env_digest: str, *, expected_generation: int = 0
) -> Fingerprint:
    """Add a marker for the table's current structure.

    Do nothing if `expected_generation` is nonzero and differs from the current generation.
    """
    with Netlink(netlink.NETFILTER) as nl:
        before = _generation(nl)
        chains, structure, markers = _read_structure(table, maps)
        if expected_generation not in (0, before):
            return Fingerprint(chains, markers=markers)
        chain = f"{_MARKER_PREFIX}{label}_{structure}_{env_digest}"
        libnftables.run(f"add chain inet {table} {chain}\n")
        after = _generation(nl)
    # Any other generation means a concurrent ruleset change.
    return Fingerprint(chains, label, env_digest, (*markers, chain), after if after == before + 1 else 0)


def update(
    table: str, commands: str, result: Fingerprint, run: Callable[[str], object] = libnftables.run
) -> Fingerprint:
    """Run `commands` and add a provisional marker for `result`, in one transaction."""
    with Netlink(netlink.NETFILTER) as nl:
        generation = _generation(nl) + 1
        chain = f"{_MARKER_PREFIX}{result.label}_{_PROVISIONAL_TAG}{generation}_{result.env_digest}"
        run(f"{commands}add chain inet {table} {chain}\n")
        if _generation(nl) != generation:
            generation = 0  # something else has changed the ruleset too
    return replace(result, markers=(chain,), generation=generation, provisional=True)


def finalize(table: str, maps: Sequence[str], current: Fingerprint) -> Fingerprint:
    """Follow a provisional marker with a full one, unless the ruleset has changed since it was read."""
    return write(table, maps, current.label, current.env_digest, expected_generation=current.generation)


class FingerprintCache:
    """The last fingerprint of one table in each sandbox, so that an unchanged ruleset is read only once."""

    def __init__(self, table: str, maps: Sequence[str]) -> None:
        self._table = table
        self._maps = maps
        self._entries: dict[str, Fingerprint] = {}

    def read(self, sandbox: str, *, final: bool = False) -> Fingerprint:
        """Read the fingerprint, in the sandbox's namespace. With `final`, finalize a provisional one."""
        found = read(self._table, self._maps, self._entries.get(sandbox))
        if final and found.provisional:
            found = finalize(self._table, self._maps, found)
        self.store(sandbox, found)
        return found

    def store(self, sandbox: str, found: Fingerprint) -> None:
        """Remember the result of `write` or `update`."""
        if len(self._entries) >= _MAX_CACHED:
            self._entries.clear()  # most entries are for sandboxes that have ended
        self._entries[sandbox] = found

    def forget(self, sandbox: str) -> None:
        """Drop the sandbox's entry, if it has one."""
        self._entries.pop(sandbox, None)


def read_keys(table: str, name: str) -> list[bytes]:
    """Return the keys in a set of an inet table. Raises NetlinkError, also if there is no such set."""
    with Netlink(netlink.NETFILTER) as nl:
        replies = nl.dump(_GET_ELEMENTS, _INET + string(1, table) + string(2, name))
    lists = (attributes(reply[_HEADER_SIZE:]).get(3, b"") for reply in replies)
    elements = (element for listed in lists for _, element in netlink.iter_attributes(listed))
    return [attributes(attributes(element)[1])[1] for element in elements]


def _generation(nl: Netlink) -> int:
    reply = nl.get(_GET_GENERATION, _INET) or b""
    return int.from_bytes(attributes(reply[_HEADER_SIZE:]).get(1, b""))


def _read_structure(table: str, maps: Sequence[str]) -> tuple[tuple[str, ...], str, tuple[str, ...]]:
    """Return (chain names, structure digest, marker names)."""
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
                structure.update(body.replace(_CHAIN_PADDING, b""))
        if not names:
            return (), "", ()
        for body in _dump(nl, _GET_TABLE):
            if body.startswith(table_attr):
                # Hash only the flags (dormant): the use count includes the markers.
                structure.update(attributes(body).get(2, b""))
        structure.update(b"".join(_dump(nl, _GET_RULE, table_attr)).replace(_RULE_PADDING, b""))
        for item in maps:
            elements: list[bytes] = []
            for body in _dump(nl, _GET_ELEMENTS, table_attr, string(2, item)):
                elements += [payload for _, payload in netlink.iter_attributes(attributes(body).get(3, b""))]
            structure.update(b"".join(sorted(elements)))
    return tuple(names), structure.hexdigest(), tuple(markers)


def _dump(nl: Netlink, kind: int, *parts: bytes) -> list[bytes]:
    replies = nl.dump(kind, _INET + b"".join(parts), ignore=_MISSING)
    return [reply[_HEADER_SIZE:] for reply in replies]
