"""Rotation of the IPsec master keys for encrypted networks, every 12 hours.

The key ring holds three keys: previous, current (used for sending) and next. Nodes one rotation apart can
decrypt each other's traffic, because each one's sending key is in both rings. A node that has missed more
than one rotation is cut off from encrypted networks until it reaches a manager.

Planners must be deterministic, so keys derive from a random seed generated at cluster creation. Each rotation
replaces the seed with a digest of itself, so neither the ring nor the current state reveals earlier keys. The
state does reveal all future keys, but it also contains the cluster CA.
"""

from __future__ import annotations

import hashlib
import hmac

from msgspec.structs import replace

from swarmpy.model.objects import KeyRing, NetworkKey
from swarmpy.plan.types import Plan
from swarmpy.state.changes import Put
from swarmpy.state.snapshot import ClusterState

ROTATION_PERIOD_NS = 12 * 3600 * 1_000_000_000
KEY_RING_SIZE = 3


def plan(now: int, state: ClusterState) -> Plan:
    """Create the key ring once an encrypted network exists, and rotate it when due."""
    cluster = state.cluster
    if cluster is None or not cluster.network_keys.seed:
        return Plan()
    if not any(network.view.encrypted for network in state.networks.rows.values()):
        return Plan()
    ring = cluster.network_keys
    due = ring.since + ROTATION_PERIOD_NS
    if ring.keys and now < due:
        return Plan(wake_at=due)
    rotated = rotate(ring, now)
    cause = "network keys rotated" if ring.keys else "network keys created for the first encrypted network"
    return Plan((Put(replace(cluster, network_keys=rotated), cause),), now + ROTATION_PERIOD_NS)


def rotate(ring: KeyRing, now: int) -> KeyRing:
    """Advance the ring by exactly one key, however overdue it is, so that nodes stay compatible."""
    seed, keys = bytes.fromhex(ring.seed), list(ring.keys[1:])
    number = ring.keys[-1].number if ring.keys else 0
    while len(keys) < KEY_RING_SIZE:
        number += 1
        keys.append(NetworkKey(number, _hkdf_expand(seed, b"swarmpy network key").hex()))
        seed = _hkdf_expand(seed, b"swarmpy network seed")
    return KeyRing(seed=seed.hex(), keys=tuple(keys), since=now)


def _hkdf_expand(seed: bytes, purpose: bytes) -> bytes:
    """Compute one block of HKDF-Expand (RFC 5869). The seed is uniformly random, so no extract step is
    needed.
    """
    return hmac.new(seed, purpose + b"\x01", hashlib.sha256).digest()
