"""The RPC transport between nodes: calls and channels over mutual TLS, using aiohttp.

Implements `RpcTransport` and the bootstrap client for joins. `pki.authorization` decides which role may call
which method.
"""

from swarmpy.adapters.wire.bootstrap import bootstrap_call, fetch_bundle
from swarmpy.adapters.wire.settings import TransportSettings
from swarmpy.adapters.wire.tls import TlsIdentity, TlsTransport

__all__ = ["TlsIdentity", "TlsTransport", "TransportSettings", "bootstrap_call", "fetch_bundle"]
