"""Decides which addresses a name's A and AAAA records should hold, and which of them are the cluster's.

Two rules hold whatever happens to the nodes: a set is never emptied, and only owned addresses are removed.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from swarmpy.model.dns_records import DnsRecords
from swarmpy.model.specs import SECOND

TYPES = ("A", "AAAA")
SET_SIZE = 3
"""How many nodes a set is filled up to. Each further one would be another node whose death visitors see."""
OWNERSHIP_TIME = 300 * SECOND
"""How much longer a withdrawn address stays owned, since a request that timed out may still add it."""


class RecordSet(NamedTuple):
    """A name's records of one type. The TTL is None if there are none, or if the provider chooses it."""

    addresses: frozenset[str] = frozenset()
    ttl: int | None = None


RecordSets = Mapping[str, RecordSet]
"""A set for each of TYPES."""


class Candidates(NamedTuple):
    """The nodes' addresses, by how fit they are for one name. Each field includes the next."""

    known: frozenset[str]
    """The addresses of all nodes, including the advertised ones."""
    eligible: frozenset[str]
    """The public addresses of the nodes that match the constraints."""
    retained: frozenset[str]
    """The addresses that may stay published, because they pass their check or have only just failed it."""
    passing: Sequence[str]
    """The addresses that pass their check now, best first."""
    settled: frozenset[str]
    """The addresses that have passed their check for long enough to be added without need."""


def type_of(address: str) -> str:
    """Return the type of the record that holds an IP address."""
    return "AAAA" if ":" in address else "A"


def _addresses(sets: RecordSets) -> set[str]:
    return {address for one in sets.values() for address in one.addresses}


def observed(now: int, records: DnsRecords, sets: RecordSets, nodes: Candidates, delay: int) -> DnsRecords:
    """Return the status after the provider has listed `sets`. Its servers lag by up to `delay` seconds.

    The first listing adopts every node's address, and later ones only what the leader itself could add.
    """
    published = _addresses(sets)
    adoptable = nodes.known if records.published is None else nodes.eligible
    owned = set(records.owned) | (published & adoptable)
    expiry = max(now + (records.ttl + delay) * SECOND, records.cached_until)
    withdrawn = {address: records.withdrawn.get(address, expiry) for address in sorted(owned - published)}
    withdrawn = {address: until for address, until in withdrawn.items() if now < until + OWNERSHIP_TIME}
    return replace(
        records,
        published=tuple(sorted(published)),
        owned=tuple(sorted((owned & published) | withdrawn.keys())),
        withdrawn=withdrawn,
    )


def plan(
    now: int, stored: DnsRecords, sets: RecordSets, nodes: Candidates, delay: int
) -> tuple[DnsRecords, RecordSets]:
    """Return the status to commit, and the sets to send to the provider after that.

    A new name is written even if its records are right, so that a missing permission shows now and not when
    a node dies. It counts as new until that has succeeded.
    """
    is_new = stored.published is None
    records = observed(now, stored, sets, nodes, delay)
    changed = {}
    for kind, current in sets.items():
        wanted = _wanted(kind, current.addresses, records.owned, nodes)
        needs_write = is_new or current.ttl not in (None, records.ttl)
        if wanted != current.addresses or (needs_write and wanted.intersection(records.owned)):
            changed[kind] = RecordSet(wanted, records.ttl)
    if not changed:
        return records, {}
    if is_new:
        records = replace(records, published=None)
    return _claimed(now, records, sets, changed, delay), changed


def _wanted(kind: str, current: frozenset[str], owned: Iterable[str], nodes: Candidates) -> frozenset[str]:
    foreign = current.difference(owned)
    kept = current & nodes.retained
    spare = [address for address in nodes.passing if type_of(address) == kind and address not in current]
    if kept:
        spare = [address for address in spare if address in nodes.settled]
    serving = kept.union(spare[: max(0, SET_SIZE - len(kept))])
    if serving:
        return foreign | serving
    # No node serves. Those that may return stay, unlike an address that may be somebody else's by now.
    return (foreign | (current & nodes.known)) or current


def _claimed(now: int, records: DnsRecords, sets: RecordSets, changed: RecordSets, delay: int) -> DnsRecords:
    """Return the status to commit before `changed` is sent, so that the next leader knows what it added."""
    added = _addresses(changed) - _addresses(sets)
    old_ttl = max(sets[kind].ttl or 0 for kind in changed)
    cached_until = records.cached_until
    if old_ttl > records.ttl:
        cached_until = max(cached_until, now + (old_ttl + delay) * SECOND)
    return replace(
        records,
        owned=tuple(sorted(added.union(records.owned))),
        withdrawn={address: until for address, until in records.withdrawn.items() if address not in added},
        cached_until=cached_until,
    )
