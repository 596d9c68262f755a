"""Verifies a manager's address before a node is pointed at it."""

import msgspec

from swarmpy.model import decoding
from swarmpy.model.errors import FailedPrecondition, Unavailable
from swarmpy.model.messages import ManagerPeer
from swarmpy.node import addresses
from swarmpy.ports import RemoteError, RpcTransport, TransportError, UntrustedPeerError

CALL_TIMEOUT = 10.0
SESSION_TIMEOUT = 30.0
"""Seconds to wait for a session with the leader once the address is saved."""
POLL_INTERVAL = 0.05

OTHER_CA = (
    ". It belongs to another cluster, or it was restored from a backup older than the last CA rotation. "
    "In that case restore a newer backup, or run 'swarmpy leave' here and join again"
)
NOT_A_MEMBER = (
    "the manager at {address} does not know this node, which probably joined after the backup was taken. "
    "Its containers keep running. To add it, run 'swarmpy leave' here, which stops them, and join again"
)
WOULD_DEMOTE = (
    "this node is a manager, but not in the cluster at {address}. Reconnecting would make it a worker and "
    "delete its Raft log, which may be newer than that cluster's state: use --force to do so"
)
NO_SESSION = (
    "this node now uses the manager at {address}, but has no session with a leader yet and keeps trying: "
    "check that the managers have a quorum, and see the daemon's log"
)


class _Reply(msgspec.Struct, frozen=True):
    """The reply to `cluster.managers`."""

    managers: tuple[ManagerPeer, ...]
    responder: str = ""
    member: bool = True


async def find_managers(
    transport: RpcTransport, address: str, own_manager_id: str
) -> tuple[tuple[str, str], ...]:
    """Return the (node ID, address) of the managers that the one at `address` knows, starting with itself.

    The handshake proves that it has a manager's certificate from this cluster's CA. `own_manager_id` is a
    node that must be among them, or "". Raises ClusterError.
    """
    address = addresses.join(*addresses.split(address, addresses.DEFAULT_PORT))
    try:
        reply = decoding.convert(
            await transport.call(address, "cluster.managers", {}, timeout=CALL_TIMEOUT), _Reply
        )
    except RemoteError as error:
        raise FailedPrecondition(f"cannot reconnect to {address}: {error.message}") from None
    except UntrustedPeerError as error:
        raise Unavailable(f"cannot reconnect: {error}{OTHER_CA}") from None
    except (TransportError, msgspec.ValidationError) as error:
        raise Unavailable(f"cannot reconnect: {error}") from None
    if not reply.member:
        raise FailedPrecondition(NOT_A_MEMBER.format(address=address))
    if own_manager_id and all(peer.node_id != own_manager_id for peer in reply.managers):
        raise FailedPrecondition(WOULD_DEMOTE.format(address=address))
    # The given address replaces the advertised one, which is stale if the manager has just moved.
    others = [peer for peer in reply.managers if peer.node_id != reply.responder and peer.address != address]
    return ((reply.responder, address), *((peer.node_id, peer.address) for peer in others))
