"""Lets the standby DNS server answer for a daemon that is connected but does not read its sockets.

The evidence is a query that stays first in a socket's queue, so an idle node needs no heartbeat. The standby
server then reads the sockets in short turns, and the daemon can resume at any time: only one gets each query.
"""

import asyncio
import logging
import math
import socket
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress

from swarmpy.adapters.dns.handover import Binding
from swarmpy.adapters.dns.servers import NetworkDnsServers
from swarmpy.adapters.dns.sockets import ListenSockets
from swarmpy.adapters.linux.descriptors import wait_readable
from swarmpy.ports.network import ResolveFunc

logger = logging.getLogger(__name__)

STALL_TIMEOUT = 1.0
"""Seconds for which a query waits for the daemon, whose tables may be newer. The Engine gives up after 4."""
TURN = 0.5
"""Seconds for which the standby server reads before it checks the daemon again."""
RECHECK_TIMEOUT, RECHECK_PERIOD = 0.05, 3.0
"""The shorter wait after a turn, and for how many seconds it applies."""

ResolverLoader = Callable[[], tuple[ResolveFunc, Collection[str]]]
"""Returns a resolver function and the IDs of the networks that it covers."""


async def serve_during_stalls(
    binding: Binding, pairs: Sequence[ListenSockets], servers: NetworkDnsServers, load: ResolverLoader
) -> None:
    """Answer the queries of one network that the daemon leaves unread, until cancelled."""
    clock = asyncio.get_running_loop().time
    network_id = binding.network_id
    recheck_until = -math.inf
    while True:
        await _wait_for_query(pairs)
        is_recheck = clock() < recheck_until
        waiting = _first_in_queues(pairs)
        await asyncio.sleep(RECHECK_TIMEOUT if is_recheck else STALL_TIMEOUT)
        if waiting.isdisjoint(_first_in_queues(pairs)):
            recheck_until = -math.inf
            continue
        if not is_recheck:
            resolve, known = load()
            if network_id not in known:
                continue
            servers.set_resolver(resolve)
            logger.info("standby DNS server answering for a stalled daemon: network=%s", network_id)
        try:
            copies = [pair.dup() for pair in pairs]
            await servers.adopt(network_id, (binding.namespace_id, binding.addresses), copies)
            await asyncio.sleep(TURN)
        except OSError as error:
            logger.warning("standby DNS server cannot serve queries: error=%s", error)
        finally:
            await servers.release(network_id)
        recheck_until = clock() + RECHECK_PERIOD


async def _wait_for_query(pairs: Sequence[ListenSockets]) -> None:
    loop = asyncio.get_running_loop()
    readable = asyncio.Event()
    sockets = [item for pair in pairs for item in (pair.udp, pair.tcp)]
    for item in sockets:
        loop.add_reader(item, readable.set)
    try:
        await readable.wait()
    finally:
        for item in sockets:
            loop.remove_reader(item)


def _first_in_queues(pairs: Sequence[ListenSockets]) -> set[object]:
    """Return the ID and sender of each UDP socket's next query, and the TCP sockets with a waiting client."""
    found: set[object] = {pair.tcp for pair in pairs if wait_readable(pair.tcp.fileno(), 0)}
    for pair in pairs:
        with suppress(OSError):
            found.add(pair.udp.recvfrom(2, socket.MSG_PEEK))
    return found
