"""pyroute2's IPRoute, for single rtnetlink requests.

Use it unless the work is bulk, a batch that a crash must not split, or on a container's start path: those use
netlink.py.
"""

from collections.abc import Collection, Generator
from contextlib import contextmanager

lazy import pyroute2  # costs 7 MiB and 0.1 s
lazy from pyroute2 import IPRoute

from swarmpy.adapters.linux.netlink import NetlinkError


@contextmanager
def iproute(operation: str, *, ignore: Collection[int] = ()) -> Generator[IPRoute]:
    """Open an IPRoute in the calling thread's network namespace, and close it afterwards.

    Call this on a worker thread: IPRoute runs its own event loop, which cannot start inside a running one. A
    rejected request ends the block. Unless its errno is in `ignore`, it raises our NetlinkError with the
    message "cannot `operation`". (pyroute2's exception of that name is not an OSError.)
    """
    try:
        with pyroute2.IPRoute() as ip:
            yield ip
    except pyroute2.NetlinkError as error:
        if error.code not in ignore:
            raise NetlinkError(error.code, operation) from None
