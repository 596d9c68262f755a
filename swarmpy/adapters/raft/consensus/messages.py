"""What members say to each other, and the check of what others say to us.

What belongs here: the fields, types and ranges of each message. What does not: their meaning (core.py) and
who said them (adapters/raft/transport.py: identity comes from the channel, never from the body).

Terms and indexes are below 2**62. The other member may run a later version. A type that this one does not
know is as good as lost on the way (`is_new`), and so is a field: a later version may say new things, but must
not need them to be heard.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

MAX_INT = 2**62
MAX_ENTRIES = 100_000

Validator = Callable[[Any], bool]


def _is_uint(value: Any) -> bool:
    return type(value) is int and 0 <= value < MAX_INT


def _is_bool(value: Any) -> bool:
    return type(value) is bool


def _is_bytes(value: Any) -> bool:
    return type(value) is bytes


def _is_entry(value: Any) -> bool:
    return (
        type(value) is list
        and len(value) == 2
        and type(value[0]) is bytes
        and len(value[0]) > 0
        and value[0][0] <= 2
        and _is_uint(value[1])
    )


def _is_entry_list(value: Any) -> bool:
    return type(value) is list and len(value) <= MAX_ENTRIES and all(map(_is_entry, value))


def _is_str_list(value: Any) -> bool:
    return type(value) is list and all(type(name) is str for name in value)


SCHEMAS: Mapping[str, Mapping[str, Validator]] = {
    # A candidate asks for a vote. `pre`: would you vote for me in this term? Nothing is promised by it.
    # `force`: the old leader asked for this election, so its followers need not protect it.
    "request_vote": {
        "term": _is_uint,
        "last_log_index": _is_uint,
        "last_log_term": _is_uint,
        "pre": _is_bool,
        "force": _is_bool,
    },
    # The answer. `term` is the term asked for when granted, the answerer's own when refused.
    "response_vote": {"term": _is_uint, "pre": _is_bool, "granted": _is_bool},
    # Entries after (prevLogIdx, prevLogTerm), each [bytes, term]. `seq` counts the leader's messages; one
    # with 0 is answered only by who disagrees.
    "append_entries": {
        "term": _is_uint,
        "commit_index": _is_uint,
        "prevLogIdx": _is_uint,
        "prevLogTerm": _is_uint,
        "entries": _is_entry_list,
        "seq": _is_uint,
    },
    # The answer. With `success`, everything below `next_node_idx` is proved equal to the leader's log by
    # the very message that is answered; without, the leader should go on from there.
    "next_node_idx": {
        "term": _is_uint,
        "next_node_idx": _is_uint,
        "success": _is_bool,
        "seq": _is_uint,
    },
    # A piece of a snapshot: `data` at `offset` of `total` bytes whose CRC32C is `crc`.
    "install": {
        "term": _is_uint,
        "index": _is_uint,
        "total": _is_uint,
        "crc": _is_uint,
        "offset": _is_uint,
        "data": _is_bytes,
        "seq": _is_uint,
    },
    # The answer: how much of that snapshot has arrived in order.
    "installed": {"term": _is_uint, "index": _is_uint, "offset": _is_uint, "seq": _is_uint},
    # A member has readers. It names its term after they came, so that asking proves as much as an answer to
    # the leader would. `number` counts its questions.
    "ask_index": {"term": _is_uint, "number": _is_uint},
    # The answer: how far they must read, and whom the leader reaches.
    "index": {"number": _is_uint, "index": _is_uint, "reachable": _is_str_list},
    # The leader hands over: campaign at once.
    "timeout_now": {"term": _is_uint},
    # You are no longer a member, as a committed entry says.
    "removed": {"term": _is_uint},
}


def validate(body: Mapping[str, Any]) -> dict[str, Any] | None:
    """The message when it is well-formed, without what only a later version knows; else None."""
    kind = body.get("type")
    fields = SCHEMAS.get(kind) if isinstance(kind, str) else None
    if fields is None:
        return None
    for name, is_valid in fields.items():
        if name not in body or not is_valid(body[name]):
            return None
    if len(body) == len(fields) + 1:
        return dict(body)
    return {"type": kind} | {name: body[name] for name in fields}


def is_unknown_type(body: Mapping[str, Any]) -> bool:
    """Whether only a later version knows this type of message."""
    kind = body.get("type")
    return isinstance(kind, str) and kind not in SCHEMAS
