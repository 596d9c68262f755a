"""DNS query handling: reply locally or forward upstream. Pure, except for shuffling records."""

import logging
import random
from collections.abc import Sequence
from dataclasses import dataclass

from swarmpy.adapters.dns import packets
from swarmpy.model.network.dataplane import DnsAnswer, DnsQuery
from swarmpy.ports.network import ResolveFunc

log = logging.getLogger(__name__)

MAX_ROTATIONS = 16
"""Maximum number of record orders pre-rendered for a cached reply."""
META_QTYPES = range(249, 255)
"""TKEY to MAILA: zone transfers and other meta-queries."""


@dataclass(slots=True)
class LocalReply:
    """A locally generated reply, without its ID, in several record orders that are served round-robin.

    `cacheable` means that the same packet gets the same reply until the records change.
    """

    bodies: Sequence[bytes]
    cacheable: bool = False
    cursor: int = 0

    def next(self) -> bytes:
        """Return the next body in rotation."""
        body = self.bodies[self.cursor]
        self.cursor = (self.cursor + 1) % len(self.bodies)
        return body


@dataclass(frozen=True, slots=True)
class ForwardRequest:
    """A query to forward. An empty `upstream` means the node's own resolvers."""

    query: packets.Query
    upstream: tuple[str, ...]
    limit: int


def handle_query(
    packet: bytes, network_id: str, client: str, resolve: ResolveFunc, *, tcp: bool
) -> LocalReply | ForwardRequest | None:
    """Return a local reply, a forwarding request, or None to ignore the packet."""
    query = packets.decode(packet)
    if query is None:
        return None
    if isinstance(query, bytes):
        return LocalReply((query[2:],))
    limit = packets.MAX_TCP_SIZE if tcp else query.udp_size
    if query.edns_version > 0:
        return LocalReply((packets.render(query, rcode=packets.BADVERS, limit=limit),))
    if query.qclass != 1 or query.qtype in META_QTYPES or query.qtype in (0, packets.OPT):
        return LocalReply((packets.render(query, rcode=packets.REFUSED, limit=limit),))
    try:
        answer = resolve(DnsQuery(network_id, client, query.name, query.qtype_name))
        if answer.passed:
            return servfail(query, limit)  # makes every Engine's resolver try the next server
        if answer.forward:
            return ForwardRequest(query, answer.upstream, limit)
        return _local_reply(query, answer, limit, rotations=1 if tcp else MAX_ROTATIONS)
    except Exception:
        # One bad query must not stop the server.
        log.exception("cannot resolve DNS query: type=%s name=%s", query.qtype_name, query.name)
        return servfail(query, limit)


def servfail(query: packets.Query, limit: int) -> LocalReply:
    """Return a SERVFAIL reply."""
    return LocalReply((packets.render(query, rcode=packets.SERVFAIL, limit=limit),))


def _local_reply(query: packets.Query, answer: DnsAnswer, limit: int, rotations: int) -> LocalReply:
    if answer.refused:
        body = packets.render(query, rcode=packets.NXDOMAIN, limit=limit, negative=True)
        return LocalReply((body,), cacheable=query.cacheable)
    ttl = max(0, min(answer.ttl, 0x7FFFFFFF))
    records = packets.address_records(query, answer.addresses, ttl)
    if answer.name and query.qtype in (packets.PTR, packets.ANY):
        records.append(packets.ptr_record(answer.name, ttl))
    if not records:
        return LocalReply((packets.render(query, limit=limit, negative=True),), cacheable=query.cacheable)
    random.shuffle(records)
    rotations = min(len(records), rotations)
    starts = [number * len(records) // rotations for number in range(rotations)]
    bodies = [packets.render(query, [*records[at:], *records[:at]], limit=limit) for at in starts]
    return LocalReply(bodies, cacheable=query.cacheable)
