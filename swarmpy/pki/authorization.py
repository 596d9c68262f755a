"""Role-based authorization of RPC methods, and certificate revocation.

Every method needs a `Rule`; a method without one is denied to all callers. The tests check every rule against
every kind of credential.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Literal

from swarmpy.pki.certs import MANAGER, WORKER

NO_ROLE = "none"
"""The role of a caller without a certificate."""

MethodKind = Literal["call", "channel"]

KIB = 1024
MIB = 1024 * KIB

UNAUTHENTICATED = "unauthenticated"
FORBIDDEN = "forbidden"
REVOKED = "revoked"
UNKNOWN_METHOD = "unknown_method"
NOT_SERVED = "not_served"
TOO_LARGE = "too_large"
BAD_REQUEST = "bad_request"
BUSY = "busy"
RATE_LIMITED = "rate_limited"
INTERNAL = "internal"
"""Reasons for errors raised by the transport itself. Callers may act on them: a revoked node stops
dialing.
"""

ERROR_CODES: Mapping[str, str] = {
    UNAUTHENTICATED: "PermissionDenied",
    FORBIDDEN: "PermissionDenied",
    REVOKED: "PermissionDenied",
    UNKNOWN_METHOD: "Unimplemented",
    NOT_SERVED: "Unavailable",
    TOO_LARGE: "InvalidArgument",
    BAD_REQUEST: "InvalidArgument",
    BUSY: "Unavailable",
    RATE_LIMITED: "Unavailable",
    INTERNAL: "Internal",
}
"""The model.errors code that users see for each reason."""


@dataclass(frozen=True, slots=True)
class Rule:
    """The access rule for one RPC method.

    - `own_node`: a "node_id" in the body must be the caller's own, even for managers.
    - `max_body`, `max_reply`: size limits in bytes; for a channel, per message in each direction.
    - `new_connection`: use a new connection, because the call tests whether one can be opened.
    - `max_pings`: a channel is dropped after this many unanswered pings, which are a second apart.
    - `slow_server`: seconds for which a client keeps waiting for a slow server, as long as the server's
      kernel answers. This applies both to opening the channel and to its pings. Reconnecting would only add
      to that server's load.
    """

    method: str
    kind: MethodKind
    roles: frozenset[str]
    own_node: bool = False
    max_body: int = 1 * MIB
    max_reply: int = 1 * MIB
    new_connection: bool = False
    max_pings: int = 1
    slow_server: int = 0


@dataclass(frozen=True, slots=True)
class Denial:
    """Why a call was denied: a key of `ERROR_CODES` and a user-facing message."""

    reason: str
    message: str

    @property
    def code(self) -> str:
        """The corresponding model.errors code."""
        return ERROR_CODES[self.reason]


_ANYONE = frozenset({NO_ROLE, WORKER, MANAGER})
_UNAUTHENTICATED_ONLY = frozenset({NO_ROLE})
_NODES = frozenset({WORKER, MANAGER})
_MANAGERS = frozenset({MANAGER})

_ALL_RULES = (
    # Bootstrap: the only methods that need no certificate.
    Rule("ca.bundle", "call", _ANYONE, max_body=1 * KIB, max_reply=256 * KIB),
    Rule("join", "call", _UNAUTHENTICATED_ONLY, max_body=8 * KIB, max_reply=256 * KIB),
    # Any node, on its own behalf.
    Rule("ping", "call", _NODES, max_body=1 * KIB, max_reply=1 * KIB),
    Rule("ca.renew", "call", _NODES, own_node=True, max_body=64 * KIB, max_reply=256 * KIB),
    Rule("ca.confirm", "call", _NODES, own_node=True, max_body=4 * KIB, max_reply=1 * KIB),
    Rule("cluster.managers", "call", _NODES, max_body=1 * KIB),
    Rule("node.attach", "call", _NODES, own_node=True, max_body=64 * KIB, max_reply=64 * KIB),
    Rule("node.detach", "call", _NODES, own_node=True, max_body=16 * KIB, max_reply=1 * KIB),
    Rule("node.leave", "call", _NODES, own_node=True, max_body=4 * KIB),
    Rule("node.hand_over", "call", _NODES, max_body=4 * KIB),  # a manager may also ask for another node
    Rule("node.ends", "call", _NODES, own_node=True, max_body=4 * KIB),
    # `max_body` fits 1,000 statuses (agent/session.MAX_BATCH_SIZE) with 4,000-byte errors. It is no larger
    # because decoding a message blocks the leader.
    Rule("session", "channel", _NODES, own_node=True, max_body=4 * MIB, max_reply=16 * MIB, slow_server=30),
    Rule("logs.publish", "channel", _NODES, own_node=True, max_body=1 * MIB),
    # A stream tolerates 15 s of silence, because its work is lost if it is dropped. A session just
    # reconnects.
    Rule("stream.attach", "channel", _NODES, own_node=True, max_pings=13),
    Rule("image.request", "call", _NODES, own_node=True, max_body=1 * KIB, max_reply=1 * KIB),
    Rule("history.copy", "call", _NODES, own_node=True, max_reply=1 * KIB),
    Rule("history.copied", "call", _NODES, own_node=True, max_body=1 * KIB, max_reply=16 * KIB),
    Rule("net.report", "call", _NODES, own_node=True, max_body=1 * MIB, max_reply=1 * KIB),
    # Managers only.
    Rule("raft", "channel", _MANAGERS, max_body=16 * MIB, max_reply=16 * MIB),
    Rule("control.submit", "call", _MANAGERS, max_body=4 * MIB, max_reply=16 * MIB),
    Rule("control.join_raft", "call", _MANAGERS, own_node=True, max_body=4 * KIB),
    Rule("logs.subscribe", "call", _MANAGERS, max_body=4 * MIB),
    Rule("logs.read", "channel", _MANAGERS, max_body=1 * MIB),
    Rule("stream.request", "call", _MANAGERS, max_reply=1 * KIB),
    Rule("net.examine", "call", _MANAGERS, max_body=4 * MIB),
    Rule("net.applied", "call", _MANAGERS, max_body=1 * KIB, max_reply=4 * MIB),
    Rule("net.told", "call", _MANAGERS, max_body=1 * KIB, max_reply=4 * MIB),
    Rule("notify.outage", "call", _MANAGERS, max_body=1 * KIB, max_reply=64 * KIB),
    Rule("node.redirected", "call", _MANAGERS, max_body=1 * KIB, max_reply=1 * KIB),
    # The leader dials a new manager's advertised address to verify that it reaches that node.
    Rule("node.probe", "call", _MANAGERS, max_body=1 * KIB, max_reply=1 * KIB, new_connection=True),
)

RULES: Mapping[str, Rule] = {rule.method: rule for rule in _ALL_RULES}
"""Rules by method name."""


def find_rule(method: str, kind: MethodKind) -> Rule | None:
    """Return the rule for `method`, or None if it has no rule of this `kind`."""
    rule = RULES.get(method)
    return rule if rule is not None and rule.kind == kind else None


def authorize(method: str, kind: MethodKind, role: str) -> Denial | None:
    """Return a denial unless `role` ("none", "worker" or "manager") may use `method`."""
    rule = find_rule(method, kind)
    if rule is None:
        return Denial(
            UNKNOWN_METHOD,
            f"unknown {kind} method {method[:64]!r}: the nodes may be running different versions",
        )
    if role in rule.roles:
        return None
    if role == NO_ROLE:
        return Denial(
            UNAUTHENTICATED,
            f"{method} requires a certificate from this cluster: join the cluster first",
        )
    if rule.roles == _UNAUTHENTICATED_ONLY:
        return Denial(FORBIDDEN, f"{method} is only available to hosts that have not joined this cluster")
    return Denial(FORBIDDEN, f"a {role} may not call {method}: it is restricted to managers")


def authorize_body(method: str, node_id: str, body: Mapping[str, Any]) -> Denial | None:
    """Enforce `Rule.own_node`: return a denial if `body` names a node other than `node_id`."""
    rule = RULES.get(method)
    if rule is None or not rule.own_node or "node_id" not in body:
        return None
    if body["node_id"] == node_id:
        return None
    return Denial(FORBIDDEN, f"node {node_id} may call {method} only for itself")


class RevocationList:
    """Nodes and unexpired certificates that are no longer trusted.

    A removed node is revoked by ID; a demoted manager's or replaced certificate by serial (lower-case hex).
    The list follows the cluster state. The server checks it on every call, and subscribes to it to close open
    channels immediately.
    """

    def __init__(self, nodes: Iterable[str] = (), serials: Iterable[str] = ()) -> None:
        self._nodes = frozenset(nodes)
        self._serials = frozenset(serials)
        self._listeners: list[Callable[[], None]] = []

    def subscribe(self, listener: Callable[[], None]) -> Callable[[], None]:
        """Call `listener` after every change. Returns an unsubscribe function."""
        self._listeners.append(listener)
        return lambda: self._listeners.remove(listener)

    def replace(self, nodes: Iterable[str], serials: Iterable[str]) -> None:
        """Replace the list, and notify the listeners if it changed."""
        updated = (frozenset(nodes), frozenset(serials))
        if updated == (self._nodes, self._serials):
            return
        self._nodes, self._serials = updated
        for listener in tuple(self._listeners):
            listener()

    def revoke(self, node_id: str = "", serial: str = "") -> None:
        """Revoke a node, a certificate, or both."""
        self.replace(
            self._nodes | ({node_id} if node_id else set()),
            self._serials | ({serial} if serial else set()),
        )

    def check(self, node_id: str, serial: str) -> Denial | None:
        """Return a denial if the node or its certificate is revoked."""
        if node_id and node_id in self._nodes:
            return Denial(
                REVOKED,
                f"node {node_id} was removed from this cluster: leave with --force and join again",
            )
        if serial and serial in self._serials:
            return Denial(REVOKED, f"the certificate of node {node_id} was revoked: renew it or join again")
        return None
