"""Parsing of untrusted DNS queries, and rendering of replies.

dnspython does the parsing, because it handles pointer loops and false lengths. The header is checked first to
bound the work. A reply echoes the question verbatim, and its records name their owner with a compression
pointer to it.

dnspython costs 3 MiB, so a process imports it with `load`, once it has a network to serve.
"""

import socket
import struct
from collections.abc import Sequence
from dataclasses import dataclass
from importlib import import_module

lazy import dns.exception
lazy import dns.message
lazy import dns.name
lazy import dns.rdatatype

A, PTR, SOA, AAAA, OPT, ANY = 1, 12, 6, 28, 41, 255
NOERROR, FORMERR, SERVFAIL, NXDOMAIN, NOTIMP, REFUSED, BADVERS = 0, 1, 2, 3, 4, 5, 16
QR, AA, TC, RD, RA, OPCODE, CD = 0x8000, 0x0400, 0x0200, 0x0100, 0x0080, 0x7800, 0x0010
HEADER = struct.Struct("!HHHHHH")
RECORD = struct.Struct("!HHIH")
QNAME_POINTER = b"\xc0\x0c"
DEFAULT_UDP_SIZE = 512
MAX_UDP_SIZE = 1232
"""Maximum UDP reply size, in bytes. Larger replies may be fragmented, and fragments get lost."""
MAX_TCP_SIZE = 65535
MAX_QUERY_SIZE = 2048
"""Maximum query size, in bytes. It fits any name plus options, and bounds the parsing cost."""
NEGATIVE_TTL = 5
"""Negative caching TTL, in seconds. It is short because a service can appear at any time."""


@dataclass(frozen=True, slots=True)
class Query:
    """A well-formed DNS query.

    `raw_question` is the question section as received, and `name` is lowercase without the trailing dot.
    `udp_size` is the maximum UDP reply size. `edns` is True if there was an OPT record. `cacheable` is True
    if there were no EDNS options or TSIG, so that the same packet is likely to recur.
    """

    id: bytes
    flags: int
    raw_question: bytes
    name: str
    qtype: int
    qtype_name: str
    qclass: int
    udp_size: int
    edns: bool = False
    edns_version: int = 0
    cacheable: bool = True


def load() -> None:
    """Import the parser, so that no query waits for that. This blocks."""
    import_module("dns.message")


def decode(packet: bytes) -> Query | bytes | None:
    """Return the parsed query, an error reply for an invalid one, or None if the packet must be ignored.

    Responses are ignored, because replying to one could start a loop.
    """
    if len(packet) < HEADER.size:
        return None
    _, flags, questions, answer_count, authorities, additional = HEADER.unpack_from(packet)
    if flags & QR:
        return None
    if flags & OPCODE:
        return _header_only_reply(packet, flags, NOTIMP)
    if (questions, answer_count, authorities) != (1, 0, 0) or additional > 2 or len(packet) > MAX_QUERY_SIZE:
        return _header_only_reply(packet, flags, FORMERR)
    try:
        return _parse_query(packet, flags)
    except dns.exception.DNSException, ValueError, IndexError, struct.error:
        # dnspython leaks the last three for some malformed options.
        return _header_only_reply(packet, flags, FORMERR)


def _parse_query(packet: bytes, flags: int) -> Query:
    message = dns.message.from_wire(packet)
    rrset = message.question[0]
    qname = _encode_name(rrset.name)
    end = HEADER.size + len(qname) + 4
    raw_question = packet[HEADER.size : end]
    if raw_question[:-4].lower() != qname.lower():
        raise ValueError("the question name must not be compressed")
    edns = message.edns >= 0
    limit = max(DEFAULT_UDP_SIZE, min(message.payload, MAX_UDP_SIZE)) if edns else DEFAULT_UDP_SIZE
    return Query(
        id=packet[:2],
        flags=flags,
        raw_question=raw_question,
        name=rrset.name.to_text(omit_final_dot=True).lower() if rrset.name != dns.name.root else "",
        qtype=int(rrset.rdtype),
        qtype_name=dns.rdatatype.to_text(rrset.rdtype),
        qclass=int(rrset.rdclass),
        udp_size=limit,
        edns=edns,
        edns_version=max(0, message.edns),
        cacheable=not message.options and not message.had_tsig,
    )


def _header_only_reply(packet: bytes, flags: int, rcode: int) -> bytes:
    query_id = int.from_bytes(packet[:2])
    return HEADER.pack(query_id, QR | flags & (OPCODE | RD) | RA | rcode, 0, 0, 0, 0)


def render(
    query: Query, records: Sequence[bytes] = (), rcode: int = NOERROR, *, limit: int, negative: bool = False
) -> bytes:
    """Render a reply without its ID, with as many records as fit in `limit`, setting TC if some do not.

    `negative` adds the SOA record for negative caching.
    """
    flags = QR | query.flags & (RD | CD) | RA | rcode & 15
    if rcode in (NOERROR, NXDOMAIN):
        flags |= AA
    # OPT: the class field holds the UDP size, and the TTL field the upper bits of the rcode.
    opt = b"\0" + RECORD.pack(OPT, MAX_UDP_SIZE, rcode >> 4 << 24, 0) if query.edns else b""
    space = limit - HEADER.size - len(query.raw_question) - len(opt)
    fitting = len(records)
    if sum(map(len, records)) > space:
        flags |= TC
        fitting = 0
        for record in records:
            space -= len(record)
            if space < 0:
                break
            fitting += 1
    authority = _NEGATIVE_SOA if negative else b""
    header = HEADER.pack(0, flags, 1, fitting, int(negative), int(query.edns))[2:]
    return b"".join((header, query.raw_question, *records[:fitting], authority, opt))


def address_records(query: Query, addresses: Sequence[str], ttl: int) -> list[bytes]:
    """Return a record for each address of the queried family. Raise `OSError` for an invalid address."""
    families = ((A, 4, socket.AF_INET), (AAAA, 16, socket.AF_INET6))
    records = []
    for rtype, size, family in families:
        if query.qtype not in (rtype, ANY):
            continue
        header = QNAME_POINTER + RECORD.pack(rtype, 1, ttl, size)
        wanted = [text for text in addresses if (":" in text) == (rtype == AAAA)]
        records += [header + socket.inet_pton(family, text) for text in wanted]
    return records


def ptr_record(name: str, ttl: int) -> bytes:
    """Return a PTR record. Raise `DNSException` for an invalid name."""
    data = _encode_name(dns.name.from_text(name))
    return QNAME_POINTER + RECORD.pack(PTR, 1, ttl, len(data)) + data


def fit_reply(reply: bytes, query: Query, limit: int) -> bytes:
    """Return an upstream reply with the client's query ID. If it exceeds `limit`, drop its records and set
    TC.
    """
    if len(reply) <= limit:
        return query.id + reply[2:]
    flags = int.from_bytes(reply[2:4]) | TC
    return query.id + flags.to_bytes(2) + HEADER.pack(0, 0, 1, 0, 0, 0)[4:] + query.raw_question


def is_reply_to(reply: bytes, query_id: bytes, raw_question: bytes) -> bool:
    """Return whether `reply` is a response with this query ID and question."""
    return (
        len(reply) >= HEADER.size + len(raw_question)
        and reply[:2] == query_id
        and int.from_bytes(reply[2:4]) & (QR | OPCODE) == QR
        and reply[4:6] == b"\0\1"
        and reply[HEADER.size : HEADER.size + len(raw_question)].lower() == raw_question.lower()
    )


def _encode_name(name: dns.name.Name) -> bytes:
    data = name.to_wire()
    assert data is not None  # None only when writing to a file
    return data


def _soa_record() -> bytes:
    numbers = struct.pack("!IIIII", 1, 3600, 600, 86400, NEGATIVE_TTL)
    data = b"\x07swarmpy\0" + b"\0" + numbers  # the server's name, and the root as the mailbox
    return b"\0" + RECORD.pack(SOA, 1, NEGATIVE_TTL, len(data)) + data


_NEGATIVE_SOA = _soa_record()
