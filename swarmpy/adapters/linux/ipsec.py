"""ports.Cipher in the Linux kernel: IPsec (ESP with AES-256-GCM, transport mode) for the port of encrypted
networks.

What belongs here: which associations and policies there are, and how they get into the kernel. What does not:
who the peers are, when secrets change (plan).

- Encrypted networks have a UDP port of their own, so policies select by that port. Nothing marks packets, and
  no firewall has to be there for what leaves to be encrypted, or for what comes in the clear to be dropped.
- For each peer and direction there is an association for every secret of the ring, and a policy that names
  the one to send with. A turn of the ring adds associations, then changes policies, then removes associations
  that nobody has used for a whole turn: nothing under way is lost.
- Under the policies of pairs lie two that block whatever else goes to, or comes for, the port: without
  secrets, or from strangers, nothing passes.
- Each direction of each pair has a key of its own, derived from the secret: senders never share a key, which
  AES-GCM would not forgive. Sequence numbers start again when a node does; the kernel's initialization
  vectors are drawn anew with each association, and receivers keep no replay window.

Ours is known by its request id, or by its priority where there is none.

Uses raw netlink because the work is bulk: six security associations and two policies per peer.
"""

from __future__ import annotations

import asyncio
import errno
import hashlib
import hmac
import logging
import socket
import struct
from collections.abc import Iterable
from typing import NamedTuple

from swarmpy.adapters.linux.netlink import XFRM, Message, Netlink, attribute, attributes
from swarmpy.adapters.linux.netns import PROCESS_NETNS, run_in_netns, run_in_new_netns
from swarmpy.ports import IpsecKey, IpsecTable, NetworkError

logger = logging.getLogger(__name__)

REQUEST_ID = 0x53574D50
PEER_PRIORITY, BLOCK_PRIORITY = 0x53570001, 0x53570002
"""Priorities: the lower number goes first."""
DIR_IN, DIR_OUT = 0, 1
_ACTION_ALLOW, _BLOCK_PRIORITY = 0, 1
_ESP, _UDP = 50, 17
_NEW_SA, _DELETE_SA, _GET_SA = 0x10, 0x11, 0x12
_DELETE_POLICY, _GET_POLICY, _UPDATE_POLICY = 0x14, 0x15, 0x19
_XFRMA_TMPL, _XFRMA_ALG_AEAD = 5, 18
_ALGORITHM = b"rfc4106(gcm(aes))"
_KEY_BYTES, _ICV_BITS = 36, 128
"""Bytes of key with its salt, bits of the check value."""
_SELECTOR = struct.Struct("=16s16s2s2s2s2sHBBB3xiI")
_ASSOCIATION = struct.Struct("=56s16s4sB3x16s64s32s12sIIHBBB7x")
_POLICY = struct.Struct("=56s64s32sIIBBBB4x")
_USER_TMPL = struct.Struct("=16s4sB3xH2x16sIBBBxIII")
_NO_LIFETIME_LIMIT = struct.pack("=8Q", *[(1 << 64) - 1] * 4, 0, 0, 0, 0)
_ANY_ALGORITHM = 0xFFFFFFFF


class Association(NamedTuple):
    """One direction of one pair with one secret."""

    source: bytes
    target: bytes
    spi: bytes
    key: bytes
    params: tuple[int, ...] = (REQUEST_ID, 0, 0, 0, _ICV_BITS)
    """Request id, mode, replay window, flags, bits of the check value."""


class Policy(NamedTuple):
    """What happens to packets to the port. `spi` is 0 where any will do; `blocks` those of no pair."""

    direction: int
    family: int
    source: bytes
    target: bytes
    port: int
    spi: bytes
    params: tuple[int, ...]
    """Prefixes, protocol, action, priority, request id, mode, protocol and optionality of the pattern."""


class XfrmState(NamedTuple):
    """Everything of ours in the kernel."""

    associations: frozenset[Association]
    policies: frozenset[Policy]

    def digest(self) -> str:
        """Short digest, "" for nothing."""
        if not self.associations and not self.policies:
            return ""
        text = repr((sorted(self.associations), sorted(self.policies)))
        return hashlib.blake2b(text.encode(), digest_size=8).hexdigest()


class KernelIpsec:
    """Encryption between nodes. `host` is the path of the namespace of the node's underlay."""

    def __init__(self, host: str = PROCESS_NETNS) -> None:
        self._host = host
        self._lock = asyncio.Lock()

    async def probe(self) -> bool:
        """Whether the kernel can do it: an association and policies are made in a namespace made for that."""
        table = IpsecTable("192.0.2.1", 4790, ("192.0.2.2",), 1, (IpsecKey(1, bytes(32)),))
        try:
            await asyncio.to_thread(run_in_new_netns, _apply, table)
        except NetworkError as error:
            logger.info("networks cannot be encrypted here: %s", error)
            return False
        return True

    async def observe(self) -> str:
        """Fingerprint of what the kernel has."""
        async with self._lock:
            current = await asyncio.to_thread(run_in_netns, self._host, _observe)
        return current.digest()

    async def apply(self, table: IpsecTable) -> str:
        """Make it as the table says."""
        async with self._lock:
            return await asyncio.to_thread(run_in_netns, self._host, _apply, table)

    async def clear(self) -> None:
        """Remove everything of ours."""
        async with self._lock:
            await asyncio.to_thread(run_in_netns, self._host, _clear)


# ---------------------------------------------------------------- what there should be


def desired_state(table: IpsecTable) -> XfrmState:
    """What the kernel is to hold. Raises FabricError where the table asks for what cannot be."""
    local = _packed(table.local)
    numbers = {secret.number for secret in table.secrets}
    if table.secrets and table.sending not in numbers:
        raise NetworkError(f"there is no secret number {table.sending} to encrypt with")
    associations: set[Association] = set()
    policies = {_block_policy(direction, family, table.port) for direction in (DIR_IN, DIR_OUT)
                for family in (socket.AF_INET, socket.AF_INET6)}  # fmt: skip
    for peer in table.peers if table.secrets else ():
        remote = _packed(peer)
        if len(remote) != len(local):
            continue  # no packets go between addresses of two versions
        for secret in table.secrets:
            outbound, inbound = (
                _derive_association(secret.key, local, remote),
                _derive_association(secret.key, remote, local),
            )
            associations |= {outbound, inbound}
            if secret.number == table.sending:
                policies |= {_peer_policy(DIR_OUT, local, remote, table.port, outbound.spi),
                             _peer_policy(DIR_IN, remote, local, table.port, bytes(4))}  # fmt: skip
    return XfrmState(frozenset(associations), frozenset(policies))


def _derive_association(secret: bytes, source: bytes, target: bytes) -> Association:
    """HKDF-Expand (RFC 5869) of two blocks. Two that share a target and, by chance, an index would keep one
    of them silent until the next turn; with a thousand peers that happens once in a thousand turns."""
    info = b"swarmpy esp\0" + source + target
    first = hmac.new(secret, info + b"\x01", hashlib.sha256).digest()
    second = hmac.new(secret, first + info + b"\x02", hashlib.sha256).digest()
    key, spi = (first + second)[:_KEY_BYTES], second[8:12]
    return Association(source, target, bytes([spi[0] | 1]) + spi[1:], key)  # the first 255 are reserved


def _peer_policy(direction: int, source: bytes, target: bytes, port: int, spi: bytes) -> Policy:
    family, bits = (socket.AF_INET, 32) if len(source) == 4 else (socket.AF_INET6, 128)
    params = (bits, bits, _UDP, _ACTION_ALLOW, PEER_PRIORITY, REQUEST_ID, 0, _ESP, 0)
    return Policy(direction, int(family), source, target, port, spi, params)


def _block_policy(direction: int, family: int, port: int) -> Policy:
    any_address = bytes(4 if family == socket.AF_INET else 16)
    return Policy(
        direction,
        int(family),
        any_address,
        any_address,
        port,
        bytes(4),
        (0, 0, _UDP, _BLOCK_PRIORITY, BLOCK_PRIORITY, 0, 0, 0, 0),
    )


# ---------------------------------------------------------------- what there is


def _open_xfrm() -> Netlink:
    try:
        return Netlink(XFRM)
    except OSError as error:
        raise NetworkError(
            f"the kernel has no IPsec ({error.strerror}); load the modules xfrm_user and esp4"
        ) from None


def _observe() -> XfrmState:
    try:
        nl = _open_xfrm()
    except NetworkError:
        return XfrmState(frozenset(), frozenset())
    with nl:
        return _dump_state(nl)


def _dump_state(nl: Netlink) -> XfrmState:
    associations = (_parse_association(item) for item in nl.dump(_GET_SA, b""))
    policies = (_parse_policy(item) for item in nl.dump(_GET_POLICY, b""))
    return XfrmState(
        frozenset(
            association
            for association in associations
            if association is not None and association.params[0] == REQUEST_ID
        ),
        frozenset(policy for policy in policies if policy is not None),
    )


def _parse_association(body: bytes) -> Association | None:
    (_, target, spi, protocol, source, _, _, _, _, reqid, family, mode, window, flags) = (
        _ASSOCIATION.unpack_from(body)
    )
    if protocol != _ESP or reqid != REQUEST_ID:
        return None
    aead = attributes(body[_ASSOCIATION.size :]).get(_XFRMA_ALG_AEAD, b"")
    is_gcm = aead[:64].rstrip(b"\0") == _ALGORITHM and len(aead) >= 72
    bits, icv_bits = struct.unpack_from("=II", aead, 64) if is_gcm else (0, 0)
    key = aead[72 : 72 + bits // 8] if is_gcm else b""
    return Association(_trim_address(source, family), _trim_address(target, family), spi, key,
                       (reqid, mode, window, flags, icv_bits))  # fmt: skip


def _parse_policy(body: bytes) -> Policy | None:
    selector, _, _, priority, _, direction, action, _, _ = _POLICY.unpack_from(body)
    if priority not in (PEER_PRIORITY, BLOCK_PRIORITY):
        return None
    target, source, port, _, _, _, family, dst_len, src_len, protocol, _, _ = _SELECTOR.unpack(selector)
    template = attributes(body[_POLICY.size :]).get(_XFRMA_TMPL, b"")
    spi, reqid, mode, kind, optional = bytes(4), 0, 0, 0, 0
    if len(template) >= _USER_TMPL.size:
        _, spi, kind, _, _, reqid, mode, _, optional, *_ = _USER_TMPL.unpack_from(template)
    params = (src_len, dst_len, protocol, action, priority, reqid, mode, kind, optional)
    number = int.from_bytes(port)
    return Policy(
        direction, family, _trim_address(source, family), _trim_address(target, family), number, spi, params
    )


# ---------------------------------------------------------------- from one to the other


def _apply(table: IpsecTable) -> str:
    desired = desired_state(table)
    with _open_xfrm() as nl:
        current = _dump_state(nl)
        stale = current.associations - desired.associations
        desired_ids = {(association.target, association.spi) for association in desired.associations}
        changed = {item for item in stale if (item.target, item.spi) in desired_ids}
        _remove(nl, changed)
        new_associations = sorted(desired.associations - current.associations)
        # Of two that share a target and an index the first is there: only the other's peer is not heard.
        nl.execute(
            [_add_sa_message(association) for association in new_associations],
            "keys (ESP with AES-GCM)",
            ignore=(errno.EEXIST,),
        )
        # those that block go first
        new_policies = sorted(desired.policies - current.policies, key=lambda item: -item.params[4])
        nl.execute([_update_policy_message(policy) for policy in new_policies], "policies of encryption")
        selectors = {(policy.direction, *_selector_key(policy)) for policy in desired.policies}
        stale_policies = [
            item
            for item in current.policies - desired.policies
            if (item.direction, *_selector_key(item)) not in selectors
        ]
        if table.secrets:
            _remove(nl, [*stale_policies, *(stale - changed)])
        return _dump_state(nl).digest()


def _clear() -> None:
    """Links went before, so that nothing leaves in the clear meanwhile."""
    current = _observe()
    if not current.associations and not current.policies:
        return
    with _open_xfrm() as nl:
        _remove(nl, [*current.policies, *current.associations])


def _selector_key(policy: Policy) -> tuple[object, ...]:
    return policy.family, policy.source, policy.target, policy.port, policy.params[:3]


def _remove(nl: Netlink, entries: Iterable[Association | Policy]) -> None:
    """Policies of pairs first, so that those that block are there as long as anything is; what is gone
    already is fine."""
    policies = [entry for entry in entries if isinstance(entry, Policy)]
    associations = [entry for entry in entries if isinstance(entry, Association)]
    messages = [
        _delete_policy_message(policy) for policy in sorted(policies, key=lambda item: item.params[4])
    ]
    messages += [_delete_sa_message(association) for association in sorted(associations)]
    nl.execute(messages, "removing what encrypts", ignore=(errno.ENOENT, errno.ESRCH))


def _add_sa_message(one: Association) -> Message:
    family = _family(one.source)
    aead = _ALGORITHM.ljust(64, b"\0") + struct.pack("=II", len(one.key) * 8, _ICV_BITS) + one.key
    body = _ASSOCIATION.pack(bytes(56), one.target, one.spi, _ESP, one.source, _NO_LIFETIME_LIMIT, bytes(32), bytes(12),
                             0, REQUEST_ID, family, 0, 0, 0)  # fmt: skip
    return Message(_NEW_SA, 0, body + attribute(_XFRMA_ALG_AEAD, aead))


def _delete_sa_message(one: Association) -> Message:
    body = struct.pack("=16s4sHBx", one.target, one.spi, _family(one.target), _ESP)
    return Message(_DELETE_SA, 0, body)


def _pack_selector(one: Policy) -> bytes:
    mask = b"\xff\xff"
    return _SELECTOR.pack(one.target, one.source, one.port.to_bytes(2), mask, bytes(2), bytes(2), one.family,
                          one.params[1], one.params[0], one.params[2], 0, 0)  # fmt: skip


def _update_policy_message(one: Policy) -> Message:
    _, _, _, action, priority, reqid, mode, kind, optional = one.params
    body = _POLICY.pack(
        _pack_selector(one), _NO_LIFETIME_LIMIT, bytes(32), priority, 0, one.direction, action, 0, 0
    )
    if kind:
        template = _USER_TMPL.pack(one.target, one.spi, kind, one.family, one.source, reqid, mode, 0, optional,
                                _ANY_ALGORITHM, _ANY_ALGORITHM, _ANY_ALGORITHM)  # fmt: skip
        body += attribute(_XFRMA_TMPL, template)
    return Message(_UPDATE_POLICY, 0, body)


def _delete_policy_message(one: Policy) -> Message:
    return Message(_DELETE_POLICY, 0, _pack_selector(one) + struct.pack("=IB3x", 0, one.direction))


def _family(raw: bytes) -> int:
    return int(socket.AF_INET if len(raw) == 4 else socket.AF_INET6)


def _trim_address(raw: bytes, family: int) -> bytes:
    return raw[:4] if family == socket.AF_INET else raw


def _packed(address: str) -> bytes:
    try:
        return socket.inet_pton(socket.AF_INET6 if ":" in address else socket.AF_INET, address)
    except OSError:
        raise NetworkError(f"{address!r} is not an address that packets can be encrypted for") from None
