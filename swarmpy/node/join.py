"""The client side of the join protocol: verify the CA, find the leader and obtain a certificate."""

import asyncio
from collections.abc import Mapping
from typing import Any

from swarmpy.node import addresses, preflight
from swarmpy.node.dependencies import NodeDependencies
from swarmpy.node.record import MembershipRecord
from swarmpy.pki.identity import NodeIdentity
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.ports import Body, JoinRequest, RemoteError, TransportError

FIND_LEADER_TIMEOUT = 60.0
"""Seconds to keep searching for a leader."""
MAX_RETRY_AFTER = 20.0
"""Upper bound on a manager's `retry_after`, in seconds."""
INITIAL_RETRY_DELAY, MAX_RETRY_DELAY = 0.2, 2.0
"""Bounds of the jittered exponential backoff while searching for the leader, in seconds."""


async def request_admission(
    deps: NodeDependencies, request: JoinRequest, engine_info: Mapping[str, Any], key: bytes, csr: bytes
) -> tuple[MembershipRecord, NodeIdentity, str]:
    """Request admission to the token's cluster. Retrying with the same `csr` yields the same node.

    The last result is the unlock key, which only a manager of a cluster with autolock gets.

    Raises PkiError, TransportError, RemoteError with the leader's message, or FailedPrecondition if the state
    directory is not writable or this node cannot run a feature that the cluster uses.
    """
    interfaces = deps.interfaces
    listening = addresses.resolve_listen(request.listen_address, interfaces)
    requested = request.advertise_address
    explicit = addresses.resolve_advertise(requested, listening, interfaces) if requested else None
    remote, bundle = await _first_reachable_manager(deps, request)
    await preflight.check_disk(deps)
    body = {
        "token": request.token,
        "csr": csr.decode(),
        "address": explicit[0] if explicit else "",  # if empty, the manager uses the source address
        "hostname": str(engine_info.get("Name", "")),
        "availability": request.availability,
        "data_address": addresses.resolve_data_path(request.data_path_address, interfaces),
        "listen_port": listening[1],
        "feature_level": FEATURE_LEVEL,
        "unfit": await preflight.manager_blocker(deps, addresses.join(*listening)),
    }
    try:
        reply = await _call_leader(deps, remote, bundle, body)
    except RemoteError as error:
        answers: dict[str, Any] = {}
        for feature in deps.features:
            answers |= await feature.answer_join(error.data)
        if not answers:
            raise
        reply = await _call_leader(deps, remote, bundle, {**body, **answers})
    identity = NodeIdentity(str(reply["certificate"]).encode(), key, str(reply["root"]).encode())
    identity.check(deps.clock.now())
    advertised = explicit or (str(reply["address"]), listening[1])
    record = MembershipRecord(
        node_id=str(reply["node_id"]),
        cluster_id=str(reply["cluster_id"]),
        listen=addresses.join(*listening),
        advertise=addresses.join(*advertised),
        advertise_is_local=deps.has_address(advertised[0]),
        managers=tuple((str(item["node_id"]), str(item["address"])) for item in reply["managers"]),
    )
    return record, identity, str(reply.get("unlock_key", ""))


async def _first_reachable_manager(deps: NodeDependencies, request: JoinRequest) -> tuple[str, bytes]:
    """Return the first reachable manager's address and CA bundle. Raises the last error if there is none."""
    last_error: Exception = TransportError("no manager address was given")
    for candidate in request.remote_addresses:
        remote = addresses.join(*addresses.split(candidate, addresses.DEFAULT_PORT))
        try:
            return remote, await deps.fetch_bundle(remote, request.token)
        except (TransportError, RemoteError) as error:
            last_error = error
    raise last_error


async def _call_leader(deps: NodeDependencies, remote: str, bundle: bytes, body: Body) -> Body:
    """Request a certificate, following redirects to the leader and retrying while there is none."""
    address = remote
    deadline = deps.clock.monotonic() + FIND_LEADER_TIMEOUT
    delay = INITIAL_RETRY_DELAY
    while True:
        retry_after = 0.0
        try:
            return await deps.bootstrap_call(address, bundle, "join", body)
        except RemoteError as remote_error:
            if remote_error.code not in ("NotLeader", "Unavailable"):
                raise
            address = str(remote_error.data.get("leader") or remote)
            retry_after = _retry_after(remote_error)
            last_error: Exception = remote_error
        except TransportError as error:
            if address == remote:
                raise
            address = remote
            last_error = error
        if deps.clock.monotonic() > deadline:
            raise TransportError(f"no leader responded: {last_error}")
        # Jitter spreads out the retries of nodes that are waiting for the same leader.
        await asyncio.sleep(retry_after + delay * deps.entropy.uniform(0.5, 1.0))
        delay = min(2 * delay, MAX_RETRY_DELAY)


def _retry_after(remote_error: RemoteError) -> float:
    """Return the delay that the manager requested, in seconds."""
    wait = remote_error.data.get("retry_after")
    return min(float(wait), MAX_RETRY_AFTER) if isinstance(wait, int | float) and wait > 0 else 0.0
