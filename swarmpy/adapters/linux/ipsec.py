"""ports.Ipsec with kernel XFRM: ESP with AES-256-GCM in transport mode, for encrypted networks.

- Encrypted networks have their own UDP port, and policies select on it. No packet marks or firewall rules are
  needed to encrypt outbound traffic or to drop inbound cleartext.
- Each peer and direction has one security association (SA) per key in the ring, and a policy that selects the
  sending SA. A key rotation adds SAs, then updates policies, then removes SAs that were unused for a full
  rotation period, so packets in flight survive.
- Below the per-peer policies, two policies block all other traffic to the port, inbound and outbound. Nothing
  passes without keys or from unknown hosts.
- Each direction of each peer pair has its own derived key, because senders must not share an AES-GCM key.
  Sequence numbers restart when a node does. The kernel randomizes the IVs of each new SA, and receivers keep
  no replay window.

Our SAs are identified by their request ID, and our policies by their priority.

Uses raw netlink because the work is bulk: six security associations and two policies per peer.
"""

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
"""Policy priorities. The lower number takes precedence."""
DIR_IN, DIR_OUT = 0, 1
_ACTION_ALLOW, _ACTION_BLOCK = 0, 1
_ESP, _UDP = 50, 17
_NEW_SA, _DELETE_SA, _GET_SA = 0x10, 0x11, 0x12
_DELETE_POLICY, _GET_POLICY, _UPDATE_POLICY = 0x14, 0x15, 0x19
_XFRMA_TMPL, _XFRMA_ALG_AEAD = 5, 18
_ALGORITHM = b"rfc4106(gcm(aes))"
_KEY_BYTES, _ICV_BITS = 36, 128
"""Key length in bytes, including the salt; ICV length in bits."""
_SELECTOR = struct.Struct("=16s16s2s2s2s2sHBBB3xiI")
_ASSOCIATION = struct.Struct("=56s16s4sB3x16s64s32s12sIIHBBB7x")
_POLICY = struct.Struct("=56s64s32sIIBBBB4x")
_USER_TMPL = struct.Struct("=16s4sB3xH2x16sIBBBxIII")
_NO_LIFETIME_LIMIT = struct.pack("=8Q", *[(1 << 64) - 1] * 4, 0, 0, 0, 0)
_ANY_ALGORITHM = 0xFFFFFFFF


class Association(NamedTuple):
    """A security association: one direction of one peer pair, under one key."""

    source: bytes
    target: bytes
    spi: bytes
    key: bytes
    params: tuple[int, ...] = (REQUEST_ID, 0, 0, 0, _ICV_BITS)
    """(request ID, mode, replay window, flags, ICV bits)."""


class Policy(NamedTuple):
    """An XFRM policy for packets to `port`. A zero `spi` matches any SA."""

    direction: int
    family: int
    source: bytes
    target: bytes
    port: int
    spi: bytes
    params: tuple[int, ...]
    """Source and destination prefix lengths, protocol, action and priority; then the template's request ID,
    mode, protocol and optional flag.
    """


class XfrmState(NamedTuple):
    """The SAs and policies that swarmpy manages."""

    associations: frozenset[Association]
    policies: frozenset[Policy]

    def digest(self) -> str:
        """Return a short digest, or "" if the state is empty."""
        if not self.associations and not self.policies:
            return ""
        text = repr((sorted(self.associations), sorted(self.policies)))
        return hashlib.blake2b(text.encode(), digest_size=8).hexdigest()


class KernelIpsec:
    """IPsec between nodes. `host` is the path of the node's underlay network namespace."""

    def __init__(self, host: str = PROCESS_NETNS) -> None:
        self._host = host
        self._lock = asyncio.Lock()

    async def probe(self) -> bool:
        """Return whether the kernel supports IPsec, by adding SAs and policies in a temporary namespace."""
        table = IpsecTable("192.0.2.1", 4790, ("192.0.2.2",), 1, (IpsecKey(1, bytes(32)),))
        try:
            await asyncio.to_thread(run_in_new_netns, _apply, table)
        except NetworkError as error:
            logger.info("IPsec unavailable, encrypted networks are not supported: error=%s", error)
            return False
        return True

    async def observe(self) -> str:
        """Return a digest of the current kernel state."""
        async with self._lock:
            current = await asyncio.to_thread(run_in_netns, self._host, _observe)
        return current.digest()

    async def apply(self, table: IpsecTable) -> str:
        """Reconcile the kernel state with `table` and return its digest."""
        async with self._lock:
            return await asyncio.to_thread(run_in_netns, self._host, _apply, table)

    async def clear(self) -> None:
        """Remove all managed SAs and policies."""
        async with self._lock:
            await asyncio.to_thread(run_in_netns, self._host, _clear)


# ---------------------------------------------------------------- desired state


def desired_state(table: IpsecTable) -> XfrmState:
    """Compute the SAs and policies for `table`. Raises NetworkError if the table is invalid."""
    local = _packed(table.local)
    numbers = {secret.number for secret in table.secrets}
    if table.secrets and table.sending not in numbers:
        raise NetworkError(f"cannot encrypt: sending key {table.sending} is not in the key ring")
    associations: set[Association] = set()
    policies = {
        _block_policy(direction, family, table.port)
        for direction in (DIR_IN, DIR_OUT)
        for family in (socket.AF_INET, socket.AF_INET6)
    }
    if not table.secrets:
        return XfrmState(frozenset(associations), frozenset(policies))
    for peer in table.peers:
        remote = _packed(peer)
        if len(remote) != len(local):
            continue  # no traffic flows between IPv4 and IPv6 addresses
        for secret in table.secrets:
            outbound = _derive_association(secret.key, local, remote)
            inbound = _derive_association(secret.key, remote, local)
            associations |= {outbound, inbound}
            if secret.number == table.sending:
                policies |= {
                    _peer_policy(DIR_OUT, local, remote, table.port, outbound.spi),
                    _peer_policy(DIR_IN, remote, local, table.port, bytes(4)),
                }
    return XfrmState(frozenset(associations), frozenset(policies))


def _derive_association(secret: bytes, source: bytes, target: bytes) -> Association:
    """Derive an SA's key and SPI with two blocks of HKDF-Expand (RFC 5869).

    If two SAs with the same destination get the same SPI, one of them carries no traffic until the next
    rotation. With a thousand peers that happens once in a thousand rotations.
    """
    info = b"swarmpy esp\0" + source + target
    first = hmac.new(secret, info + b"\x01", hashlib.sha256).digest()
    second = hmac.new(secret, first + info + b"\x02", hashlib.sha256).digest()
    key = (first + second)[:_KEY_BYTES]
    spi = second[8:12]
    return Association(source, target, bytes([spi[0] | 1]) + spi[1:], key)  # SPIs to 255 are reserved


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
        (0, 0, _UDP, _ACTION_BLOCK, BLOCK_PRIORITY, 0, 0, 0, 0),
    )


# ---------------------------------------------------------------- current state


def _open_xfrm() -> Netlink:
    try:
        return Netlink(XFRM)
    except OSError as error:
        raise NetworkError(
            f"the kernel has no IPsec support ({error.strerror}): load the modules xfrm_user and esp4"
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
    return Association(
        _trim_address(source, family),
        _trim_address(target, family),
        spi,
        key,
        (reqid, mode, window, flags, icv_bits),
    )


def _parse_policy(body: bytes) -> Policy | None:
    selector, _, _, priority, _, direction, action, _, _ = _POLICY.unpack_from(body)
    if priority not in (PEER_PRIORITY, BLOCK_PRIORITY):
        return None
    target, source, port, _, _, _, family, dst_len, src_len, protocol, _, _ = _SELECTOR.unpack(selector)
    template = attributes(body[_POLICY.size :]).get(_XFRMA_TMPL, b"")
    spi = bytes(4)
    reqid = 0
    mode = 0
    kind = 0
    optional = 0
    if len(template) >= _USER_TMPL.size:
        _, spi, kind, _, _, reqid, mode, _, optional, *_ = _USER_TMPL.unpack_from(template)
    params = (src_len, dst_len, protocol, action, priority, reqid, mode, kind, optional)
    number = int.from_bytes(port)
    return Policy(
        direction, family, _trim_address(source, family), _trim_address(target, family), number, spi, params
    )


# ---------------------------------------------------------------- reconciliation


def _apply(table: IpsecTable) -> str:
    desired = desired_state(table)
    with _open_xfrm() as nl:
        current = _dump_state(nl)
        stale = current.associations - desired.associations
        desired_ids = {(association.target, association.spi) for association in desired.associations}
        changed = {item for item in stale if (item.target, item.spi) in desired_ids}
        _remove(nl, changed)
        new_associations = sorted(desired.associations - current.associations)
        # EEXIST is an SPI collision. The first SA wins, and only the second SA's peer is affected.
        nl.execute(
            [_add_sa_message(association) for association in new_associations],
            "add IPsec security associations (ESP with AES-GCM)",
            ignore=(errno.EEXIST,),
        )
        # Install the blocking policies first.
        new_policies = sorted(desired.policies - current.policies, key=lambda item: -item.params[4])
        nl.execute([_update_policy_message(policy) for policy in new_policies], "update IPsec policies")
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
    """Remove all managed state. The caller removes the links first, so that no cleartext is sent."""
    current = _observe()
    if not current.associations and not current.policies:
        return
    with _open_xfrm() as nl:
        _remove(nl, [*current.policies, *current.associations])


def _selector_key(policy: Policy) -> tuple[object, ...]:
    return policy.family, policy.source, policy.target, policy.port, policy.params[:3]


def _remove(nl: Netlink, entries: Iterable[Association | Policy]) -> None:
    """Delete policies and SAs, ignoring missing ones. Blocking policies outlast the per-peer policies."""
    policies = [entry for entry in entries if isinstance(entry, Policy)]
    associations = [entry for entry in entries if isinstance(entry, Association)]
    messages = [
        _delete_policy_message(policy) for policy in sorted(policies, key=lambda item: item.params[4])
    ]
    messages += [_delete_sa_message(association) for association in sorted(associations)]
    nl.execute(
        messages, "remove IPsec policies and security associations", ignore=(errno.ENOENT, errno.ESRCH)
    )


def _add_sa_message(sa: Association) -> Message:
    family = _family(sa.source)
    aead = _ALGORITHM.ljust(64, b"\0") + struct.pack("=II", len(sa.key) * 8, _ICV_BITS) + sa.key
    body = _ASSOCIATION.pack(
        bytes(56),
        sa.target,
        sa.spi,
        _ESP,
        sa.source,
        _NO_LIFETIME_LIMIT,
        bytes(32),
        bytes(12),
        0,
        REQUEST_ID,
        family,
        0,
        0,
        0,
    )
    return Message(_NEW_SA, 0, body + attribute(_XFRMA_ALG_AEAD, aead))


def _delete_sa_message(sa: Association) -> Message:
    body = struct.pack("=16s4sHBx", sa.target, sa.spi, _family(sa.target), _ESP)
    return Message(_DELETE_SA, 0, body)


def _pack_selector(policy: Policy) -> bytes:
    mask = b"\xff\xff"
    return _SELECTOR.pack(
        policy.target,
        policy.source,
        policy.port.to_bytes(2),
        mask,
        bytes(2),
        bytes(2),
        policy.family,
        policy.params[1],
        policy.params[0],
        policy.params[2],
        0,
        0,
    )


def _update_policy_message(policy: Policy) -> Message:
    _, _, _, action, priority, reqid, mode, kind, optional = policy.params
    body = _POLICY.pack(
        _pack_selector(policy), _NO_LIFETIME_LIMIT, bytes(32), priority, 0, policy.direction, action, 0, 0
    )
    if kind:
        template = _USER_TMPL.pack(
            policy.target,
            policy.spi,
            kind,
            policy.family,
            policy.source,
            reqid,
            mode,
            0,
            optional,
            _ANY_ALGORITHM,
            _ANY_ALGORITHM,
            _ANY_ALGORITHM,
        )
        body += attribute(_XFRMA_TMPL, template)
    return Message(_UPDATE_POLICY, 0, body)


def _delete_policy_message(policy: Policy) -> Message:
    return Message(_DELETE_POLICY, 0, _pack_selector(policy) + struct.pack("=IB3x", 0, policy.direction))


def _family(raw: bytes) -> int:
    return int(socket.AF_INET if len(raw) == 4 else socket.AF_INET6)


def _trim_address(raw: bytes, family: int) -> bytes:
    return raw[:4] if family == socket.AF_INET else raw


def _packed(address: str) -> bytes:
    try:
        return socket.inet_pton(socket.AF_INET6 if ":" in address else socket.AF_INET, address)
    except OSError:
        raise NetworkError(f"cannot set up IPsec: {address!r} is not a valid IP address") from None
