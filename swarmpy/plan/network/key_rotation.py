"""Rotation of the IPsec master keys for encrypted networks, every 12 hours.

The key ring holds three keys: previous, current (used for sending) and next. Nodes one rotation apart can
decrypt each other's traffic, because each one's sending key is in both rings. A node that has missed more
than one rotation is cut off from encrypted networks until it reaches a manager.

Planners must be deterministic, so keys derive from a random seed generated at cluster creation. Each rotation
replaces the seed with a digest of itself, so neither the ring nor the current state reveals earlier keys. The
state does reveal all future keys, but it also contains the cluster CA. A CA rotation therefore replaces the
seed, after which the three keys from the old seed are rotated out in minutes.
"""

import hashlib
import hmac

from msgspec.structs import replace

from swarmpy.model.lifecycle import NodeState
from swarmpy.model.network.keys import KeyRing, NetworkKey
from swarmpy.plan.types import Plan
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

ROTATION_PERIOD_NS = 12 * 3600 * 1_000_000_000
STALE_PERIOD_NS = 60 * 1_000_000_000
"""Time between rotations while the ring holds a key from a replaced seed and all nodes are connected."""
KEY_RING_SIZE = 3


def plan(now: int, state: ClusterState) -> Plan:
    """Create the key ring once an encrypted network exists, and rotate it when due."""
    cluster = state.cluster
    if cluster is None or not cluster.network_keys.seed:
        return Plan()
    if not any(network.view.encrypted for network in state.networks.rows.values()):
        return Plan()
    ring = cluster.network_keys
    due = _due(ring, state)
    if ring.keys and now < due:
        return Plan(wake_at=due)
    rotated = rotate(ring, now)
    cause = "network keys rotated" if ring.keys else "network keys created for the first encrypted network"
    return Plan((Put(replace(cluster, network_keys=rotated), cause),), _due(rotated, state))


def _due(ring: KeyRing, state: ClusterState) -> int:
    """Return the time of the next rotation. An early one must not cut off a node that missed the last."""
    regular = ring.since + ROTATION_PERIOD_NS
    if not ring.keys or ring.keys[0].number > ring.last_stale_key:
        return regular
    statuses = [node.status for node in state.nodes if not node.status.has_left]
    if any(status.state is not NodeState.READY for status in statuses):
        return regular
    return min(regular, max([ring.since, *(status.since for status in statuses)]) + STALE_PERIOD_NS)


def reseed(ring: KeyRing, seed: str) -> KeyRing:
    """Derive all later keys from `seed`, and mark the present ones as stale."""
    return replace(ring, seed=seed, last_stale_key=ring.keys[-1].number if ring.keys else 0)


def rotate(ring: KeyRing, now: int) -> KeyRing:
    """Advance the ring by exactly one key, however overdue it is, so that nodes stay compatible."""
    seed = bytes.fromhex(ring.seed)
    keys = list(ring.keys[1:])
    number = ring.keys[-1].number if ring.keys else 0
    while len(keys) < KEY_RING_SIZE:
        number += 1
        keys.append(NetworkKey(number, _hkdf_expand(seed, b"swarmpy network key").hex()))
        seed = _hkdf_expand(seed, b"swarmpy network seed")
    return replace(ring, seed=seed.hex(), keys=tuple(keys), since=now)


def _hkdf_expand(seed: bytes, purpose: bytes) -> bytes:
    """Compute one block of HKDF-Expand (RFC 5869). The seed is uniformly random, so no extract step is
    needed.
    """
    return hmac.new(seed, purpose + b"\x01", hashlib.sha256).digest()
