"""The key that authenticates liveness probes between nodes.

It is derived from the CA key, so nothing extra is stored, and sent to each node in its session. It keeps
outsiders from making a dead node appear alive or a live one dead. All nodes share it, so one node can
impersonate another in probes; such a node could equally refuse its own tasks.
"""

import hashlib

KEY_BYTES = 32


def derive_probe_key(root_key: str) -> bytes:
    """Derive the probe key from the CA key (PEM). Returns b"" if `root_key` is empty."""
    if not root_key:
        return b""
    # The CA key is a high-entropy secret, so its hash reveals nothing about it.
    return hashlib.blake2b(root_key.encode(), digest_size=KEY_BYTES, person=b"swarmpy probes").digest()
