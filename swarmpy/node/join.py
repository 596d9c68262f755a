"""Asking a cluster to let this node in.

What belongs here: the token's cluster, the way to its leader, the certificate, and the record of it all. What
does not: taking the place up (node.py), how the leader decides (manager/membership/certificates).
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any

from swarmpy.node import addresses, preflight
from swarmpy.node.dependencies import NodeDependencies
from swarmpy.node.record import MembershipRecord
from swarmpy.pki.identity import NodeIdentity
from swarmpy.plan.features import FEATURE_LEVEL
from swarmpy.ports import Body, JoinRequest, RemoteError, TransportError

FIND_LEADER_TIMEOUT = 60.0
"""Seconds for which a leader is looked for."""
MAX_RETRY_AFTER = 20.0
"""Seconds that a manager may have this node wait, at most."""
INITIAL_RETRY_DELAY, MAX_RETRY_DELAY = 0.2, 2.0
"""Seconds between attempts to find the leader who lets this node in; doubling, with jitter."""


async def request_admission(
    deps: NodeDependencies, request: JoinRequest, engine_info: Mapping[str, Any], key: bytes, csr: bytes
) -> tuple[MembershipRecord, NodeIdentity]:
    """This node's place in the cluster that the token is of; the same one for the same `csr`.

    Raises PkiError, WireError, RefusedError with the leader's own words, and FailedPrecondition where this
    machine's disk refuses."""
    interfaces = deps.interfaces
    listening = addresses.resolve_listen(request.listen_address, interfaces)
    requested = request.advertise_address
    explicit = addresses.resolve_advertise(requested, listening, interfaces) if requested else None
    remote, bundle = await _first_reachable_manager(deps, request)
    await preflight.check_disk(deps)
    body = {
        "token": request.token,
        "csr": csr.decode(),
        "address": explicit[0] if explicit else "",  # the manager uses what it sees
        "hostname": str(engine_info.get("Name", "")),
        "availability": request.availability,
        "data_address": addresses.resolve_data_path(request.data_path_address, interfaces),
        "listen_port": listening[1],
        "feature_level": FEATURE_LEVEL,
        "unfit": await preflight.manager_blocker(deps, addresses.join(*listening)),
    }
    reply = await _call_leader(deps, remote, bundle, body)
    identity = NodeIdentity(str(reply["certificate"]).encode(), key, bundle)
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
    return record, identity


async def _first_reachable_manager(deps: NodeDependencies, request: JoinRequest) -> tuple[str, bytes]:
    """Which of the managers that were named is there, and the CA bundle from it. Raises what became of the
    last one."""
    last_error: Exception = TransportError("no manager is named")
    for candidate in request.remote_addresses:
        remote = addresses.join(*addresses.split(candidate, addresses.DEFAULT_PORT))
        try:
            return remote, await deps.fetch_bundle(remote, request.token)
        except (TransportError, RemoteError) as error:
            last_error = error
    raise last_error


async def _call_leader(deps: NodeDependencies, remote: str, bundle: bytes, body: Body) -> Body:
    """Ask for a certificate, following the way to the leader; waits while there is none."""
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
            address, last_error = remote, error
        if deps.clock.monotonic() > deadline:
            raise TransportError(f"no leader answered: {last_error}")
        # Not all at once where a whole rack waits for the same leader.
        await asyncio.sleep(retry_after + delay * deps.entropy.uniform(0.5, 1.0))
        delay = min(2 * delay, MAX_RETRY_DELAY)


def _retry_after(remote_error: RemoteError) -> float:
    """How many seconds the manager asked us to wait."""
    wait = remote_error.data.get("retry_after")
    return min(float(wait), MAX_RETRY_AFTER) if isinstance(wait, int | float) and wait > 0 else 0.0
