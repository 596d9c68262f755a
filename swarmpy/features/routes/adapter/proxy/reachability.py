"""TCP probes from the proxy's namespace, which a peer's kernel answers even if no program runs. Blocking."""

import errno
import selectors
import socket
import time
from collections.abc import Collection
from contextlib import ExitStack

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.features.routes.port.proxy import ProxyError
from swarmpy.ports import NetworkError

PORT = 1
"""Nothing is expected to listen here, so a probe costs its peer one reset."""
_ANSWERS = (0, errno.ECONNREFUSED)


def probe(namespace: str, addresses: Collection[str], timeout: float) -> frozenset[str]:
    """Return the addresses that accept or refuse a connection in `timeout` seconds. Raises ProxyError."""
    try:
        return run_in_netns(namespace, _probe, addresses, timeout)
    except (NetworkError, OSError) as error:
        raise ProxyError(f"cannot probe other nodes: {error}") from None


def _probe(addresses: Collection[str], timeout: float) -> frozenset[str]:
    results: dict[str, int] = {}
    with selectors.DefaultSelector() as pending, ExitStack() as sockets:
        for address in addresses:
            family = socket.AF_INET6 if ":" in address else socket.AF_INET
            sock = sockets.enter_context(socket.socket(family))
            sock.setblocking(False)
            results[address] = sock.connect_ex((address, PORT))
            if results[address] == errno.EINPROGRESS:
                pending.register(sock, selectors.EVENT_WRITE, (address, sock))
        deadline = time.monotonic() + timeout
        while pending.get_map():
            ended = pending.select(deadline - time.monotonic())  # after a stall, this still finds the answers
            if not ended:
                break
            for key, _ in ended:
                address, sock = key.data
                results[address] = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
                pending.unregister(sock)
    return frozenset(address for address, result in results.items() if result in _ANSWERS)
