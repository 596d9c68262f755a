"""Raft message schemas and validation.

The sender's identity comes from the channel, never from the body. Terms and indexes are below 2**62.

The peer may run a newer version. Unknown message types (`is_unknown_type`) and unknown fields are dropped, so
a newer version may add them but must not depend on their delivery.
"""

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
    # RequestVote. `pre`: a pre-vote, which promises nothing. `force`: the old leader initiated this election,
    # so leader stickiness does not apply.
    "request_vote": {
        "term": _is_uint,
        "last_log_index": _is_uint,
        "last_log_term": _is_uint,
        "pre": _is_bool,
        "force": _is_bool,
    },
    # The reply. `term` is the requested term if granted, and the voter's own term otherwise.
    "response_vote": {"term": _is_uint, "pre": _is_bool, "granted": _is_bool},
    # AppendEntries: the entries after (prevLogIdx, prevLogTerm), each as [bytes, term]. `seq` numbers the
    # leader's messages; a message with seq 0 gets a reply only if it is rejected.
    "append_entries": {
        "term": _is_uint,
        "commit_index": _is_uint,
        "prevLogIdx": _is_uint,
        "prevLogTerm": _is_uint,
        "entries": _is_entry_list,
        "seq": _is_uint,
    },
    # The reply. With `success`, the acknowledged message itself proves that the log matches the leader's
    # below `next_node_idx`. Otherwise the leader should retry from there.
    "next_node_idx": {
        "term": _is_uint,
        "next_node_idx": _is_uint,
        "success": _is_bool,
        "seq": _is_uint,
    },
    # A snapshot chunk: `data` at `offset`, out of `total` bytes whose CRC-32C is `crc`.
    "install": {
        "term": _is_uint,
        "index": _is_uint,
        "total": _is_uint,
        "crc": _is_uint,
        "offset": _is_uint,
        "data": _is_bytes,
        "seq": _is_uint,
    },
    # The reply: how many contiguous bytes of that snapshot have arrived.
    "installed": {"term": _is_uint, "index": _is_uint, "offset": _is_uint, "seq": _is_uint},
    # A follower's ReadIndex request. `term` is taken after the reads arrived, so the request also counts as a
    # leadership confirmation. `number` numbers the requests.
    "ask_index": {"term": _is_uint, "number": _is_uint},
    # The reply: the read index, and the members that the leader can reach.
    "index": {"number": _is_uint, "index": _is_uint, "reachable": _is_str_list},
    # Leadership transfer: campaign immediately.
    "timeout_now": {"term": _is_uint},
    # A committed entry has removed the recipient.
    "removed": {"term": _is_uint},
}


def validate(body: Mapping[str, Any]) -> dict[str, Any] | None:
    """Return the message without unknown fields, or None if it is malformed."""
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
    """Return whether the message's type is unknown to this version."""
    kind = body.get("type")
    return isinstance(kind, str) and kind not in SCHEMAS
