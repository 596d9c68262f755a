"""Asking a cluster to let this node in.

What belongs here: the token's cluster, the way to its leader, the certificate, and the record of it all. What
does not: taking the place up (node.py), how the leader decides (manager/membership/certificates).
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any

from swarmpy.node import addresses, preflight
from swarmpy.node.dependencies import Toolbox
from swarmpy.node.record import Record
from swarmpy.pki.identity import NodeIdentity
from swarmpy.plan.features import LEVEL
from swarmpy.ports import Body, JoinRequest, RefusedError, WireError

PATIENCE = 60.0
"""Seconds for which a leader is looked for."""
LONGEST_TOLD = 20.0
"""Seconds that a manager may have this node wait, at most."""
FIRST_PAUSE, LAST_PAUSE = 0.2, 2.0
"""Seconds between attempts to find the leader who lets this node in; doubling, with jitter."""


async def admitted(
    tools: Toolbox, request: JoinRequest, engine: Mapping[str, Any], key: bytes, csr: bytes
) -> tuple[Record, NodeIdentity]:
    """This node's place in the cluster that the token is of; the same one for the same `csr`.

    Raises PkiError, WireError, RefusedError with the leader's own words, and FailedPrecondition where this
    machine's disk refuses."""
    interfaces = tools.interfaces
    listening = addresses.listen(request.listen_address, interfaces)
    named = request.advertise_address
    told = addresses.advertise(named, listening, interfaces) if named else None
    remote, bundle = await _first_that_answers(tools, request)
    await preflight.try_disk(tools)
    body = {
        "token": request.token,
        "csr": csr.decode(),
        "address": told[0] if told else "",  # the manager uses what it sees
        "hostname": str(engine.get("Name", "")),
        "availability": request.availability,
        "data_address": addresses.data_path(request.data_path_address, interfaces),
        "listen_port": listening[1],
        "feature_level": LEVEL,
        "unfit": await preflight.unfit(tools, addresses.join(*listening)),
    }
    reply = await _ask_leader(tools, remote, bundle, body)
    identity = NodeIdentity(str(reply["certificate"]).encode(), key, bundle)
    identity.check(tools.clock.now())
    advertised = told or (str(reply["address"]), listening[1])
    kept = Record(
        node_id=str(reply["node_id"]),
        cluster_id=str(reply["cluster_id"]),
        listen=addresses.join(*listening),
        advertise=addresses.join(*advertised),
        own=tools.has_address(advertised[0]),
        managers=tuple((str(one["node_id"]), str(one["address"])) for one in reply["managers"]),
    )
    return kept, identity


async def _first_that_answers(tools: Toolbox, request: JoinRequest) -> tuple[str, bytes]:
    """Which of the managers that were named is there, and the CA bundle from it. Raises what became of the
    last one."""
    problem: Exception = WireError("no manager is named")
    for named in request.remote_addresses:
        remote = addresses.join(*addresses.split(named, addresses.PORT))
        try:
            return remote, await tools.fetch_bundle(remote, request.token)
        except (WireError, RefusedError) as error:
            problem = error
    raise problem


async def _ask_leader(tools: Toolbox, remote: str, bundle: bytes, body: Body) -> Body:
    """Ask for a certificate, following the way to the leader; waits while there is none."""
    address = remote
    deadline = tools.clock.monotonic() + PATIENCE
    pause = FIRST_PAUSE
    while True:
        told = 0.0
        try:
            return await tools.bootstrap_call(address, bundle, "join", body)
        except RefusedError as refused:
            if refused.code not in ("NotLeader", "Unavailable"):
                raise
            address = str(refused.data.get("leader") or remote)
            told = _told(refused)
            problem: Exception = refused
        except WireError as error:
            if address == remote:
                raise
            address, problem = remote, error
        if tools.clock.monotonic() > deadline:
            raise WireError(f"no leader answered: {problem}")
        # Not all at once where a whole rack waits for the same leader.
        await asyncio.sleep(told + pause * tools.entropy.uniform(0.5, 1.0))
        pause = min(2 * pause, LAST_PAUSE)


def _told(refused: RefusedError) -> float:
    """How many seconds the manager asked us to wait."""
    wait = refused.data.get("retry_after")
    return min(float(wait), LONGEST_TOLD) if isinstance(wait, int | float) and wait > 0 else 0.0
