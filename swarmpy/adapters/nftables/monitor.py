"""Change detection for network namespaces with netlink notifications, to avoid repeated polling.

A socket keeps its namespace alive, so none is opened in a container's namespace. NETLINK_LISTEN_ALL_NSID
delivers notifications from every namespace that has an ID in ours. They queue in the sockets until the next
query and wake no thread. If a self-test shows that the kernel does not deliver them, callers must poll.

Notifications cover nftables rules, links, addresses, routes, routing rules and a few sysctls. These include
forwarding and rp_filter, but not route_localnet.

Notifications and namespace IDs use raw netlink: only the head of each notification is read, and an ID is
looked up for every container. So does the self-test, which every node runs.
"""

import atexit
import errno
import logging
import os
import select
import socket
import struct
import threading
from collections import Counter
from functools import cache
from typing import NamedTuple

from swarmpy.adapters.linux import netlink
from swarmpy.adapters.linux.netlink import SOL_NETLINK, Message, Netlink, attribute
from swarmpy.adapters.linux.netns import PROCESS_NETNS, run_in_netns, run_in_new_netns
from swarmpy.adapters.nftables import libnftables
from swarmpy.ports import NetworkError

logger = logging.getLogger(__name__)

_ADD_MEMBERSHIP, _LISTEN_ALL_NSID = 1, 8
_NFTABLES_GROUPS = (7,)
_ROUTE_GROUPS = (1, 5, 7, 8, 9, 11, 19, 24, 25, 28)
"""rtnetlink groups: links; IPv4 and IPv6 addresses, routes, rules and netconf; namespace IDs."""
_NEW_NSID, _DEL_NSID, _GET_NSID = 88, 89, 90
_NETNSA_NSID, _NETNSA_FD = 1, 3
_NO_NSID = -1
_READ_SIZE = 64
"""Bytes read per notification. The payload matters only when it reports a namespace ID change."""
_LOOPBACK_UP = Message(16, 0, struct.pack("=BxHiII", 0, 0, 1, 1, 1))
"""RTM_NEWLINK, which sets IFF_UP on link 1."""
_MAX_CACHED = 4096
_TRANSIENT_ERRNOS = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS)
"""Resource shortages that are worth retrying."""


class Checkpoint(NamedTuple):
    """A namespace's change counters at one point in time.

    `inode` distinguishes it from a later namespace at the same path. `events` counts the notifications for
    `nsids`, and `overruns` counts the times that notifications may have been lost.
    """

    path: str
    inode: tuple[int, int]
    nsids: tuple[int, ...]
    events: int
    overruns: int


class ChangeMonitor:
    """Counts netlink notifications per namespace. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._events = Counter[int]()
        self._overruns = 0
        self._sockets: tuple[socket.socket, ...] | None = None
        self._queued = select.poll()
        """Tells with one system call that nothing has happened, which is asked for every container."""

    def checkpoint(self, path: str) -> Checkpoint | None:
        """Return a checkpoint for the namespace at `path`, or None if it cannot be monitored."""
        with self._lock:
            if self._sockets is None:
                self._replace_sockets(_open_sockets())
            if not self._sockets:
                return None
        try:
            inode, nsids = _identify(path)
        except OSError, NetworkError:
            return None
        with self._lock:
            events, overruns = self._count_events(nsids)
            return Checkpoint(path, inode, nsids, events, overruns) if self._sockets else None

    def is_unchanged(self, checkpoint: Checkpoint) -> bool:
        """Return True only if the namespace is certain not to have changed since `checkpoint`."""
        with self._lock:
            if self._count_events(checkpoint.nsids) != (checkpoint.events, checkpoint.overruns):
                return False
        try:
            return _inode(os.stat(checkpoint.path)) == checkpoint.inode
        except OSError:
            return False

    def close(self) -> None:
        """Close the sockets, which invalidates all checkpoints."""
        with self._lock:
            self._replace_sockets(())

    def _replace_sockets(self, sockets: tuple[socket.socket, ...] | None) -> None:
        for sock in self._sockets or ():
            sock.close()
        self._sockets = sockets
        self._queued = select.poll()
        for sock in sockets or ():
            self._queued.register(sock, select.POLLIN)  # lost notifications show as POLLERR
        self._overruns += 1

    def _count_events(self, nsids: tuple[int, ...]) -> tuple[int, int]:
        if self._queued.poll(0):
            self._read_queued()
        return sum([self._events[nsid] for nsid in nsids]), self._overruns

    def _read_queued(self) -> None:
        try:
            for sock in self._sockets or ():
                changed, complete = _drain(sock)
                self._events.update(changed)
                if not complete:
                    self._overruns += 1
        except OSError as error:
            logger.warning("cannot read netlink notifications, falling back to polling: error=%s", error)
            self._replace_sockets(None)  # the next `checkpoint` call reopens them


class ObservationCache:
    """Caches each observation until one of the namespaces that it depends on changes."""

    def __init__(self) -> None:
        self._monitor = shared_monitor()
        self._entries: dict[str, tuple[tuple[Checkpoint | None, ...], str]] = {}

    def checkpoints(self, *paths: str) -> tuple[Checkpoint | None, ...]:
        """Return checkpoints for `paths`. Take them before inspecting the namespaces."""
        return tuple(map(self._monitor.checkpoint, paths))

    def store(self, key: str, checkpoints: tuple[Checkpoint | None, ...], value: str) -> None:
        """Cache `value` under `key`. An empty value is treated as a miss."""
        if len(self._entries) >= _MAX_CACHED:
            self._entries.clear()  # most entries are for namespaces that no longer exist
        self._entries[key] = checkpoints, value

    def lookup(self, key: str) -> str:
        """Return the cached value, or "" if it is missing or may be stale."""
        checkpoints, value = self._entries.get(key, ((), ""))
        if value and all(
            checkpoint is not None and self._monitor.is_unchanged(checkpoint) for checkpoint in checkpoints
        ):
            return value
        self._entries.pop(key, None)
        return ""


@cache
def shared_monitor() -> ChangeMonitor:
    """Return the process-wide monitor."""
    monitor = ChangeMonitor()
    atexit.register(monitor.close)
    return monitor


def _inode(stat: os.stat_result) -> tuple[int, int]:
    return stat.st_dev, stat.st_ino


def _drain(sock: socket.socket) -> tuple[list[int], bool]:
    """Return the namespace ID of each queued notification, and whether none was lost. Raises OSError."""
    nsids: list[int] = []
    complete = True
    while True:
        try:
            head, ancillary, _, _ = sock.recvmsg(_READ_SIZE, 64)
        except BlockingIOError:
            return nsids, complete
        except OSError as error:
            if error.errno != errno.ENOBUFS:
                raise
            complete = False  # some were dropped; later ones can still be read
        else:
            event, _, _, body = next(netlink.iter_messages(head))
            if event in (_NEW_NSID, _DEL_NSID):
                nsids.append(_parse_nsid(body[4:]))  # the ID may now refer to a different namespace
            else:
                nsids.append(
                    next(
                        (
                            struct.unpack("=i", value)[0]
                            for level, kind, value in ancillary
                            if (level, kind) == (SOL_NETLINK, _LISTEN_ALL_NSID)
                        ),
                        _NO_NSID,
                    )
                )


def _identify(path: str) -> tuple[tuple[int, int], tuple[int, ...]]:
    """Return the namespace's inode and the IDs that its notifications carry, allocating an ID if needed.

    Notifications from our own namespace carry no ID, or one that another program assigned. Raises OSError or
    NetworkError.
    """
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        inode = _inode(os.fstat(fd))
        request = bytes(4) + netlink.u32(_NETNSA_FD, fd)
        is_own = inode == _inode(os.stat(PROCESS_NETNS))
        nsid = run_in_netns(PROCESS_NETNS, _get_nsid, request, not is_own)
    finally:
        os.close(fd)
    if is_own:
        return inode, (_NO_NSID, nsid) if nsid != _NO_NSID else (_NO_NSID,)
    if nsid == _NO_NSID:
        raise NetworkError(f"the kernel assigned no namespace ID to {path}")
    return inode, (nsid,)


def _get_nsid(request: bytes, allocate: bool) -> int:
    with Netlink(netlink.ROUTE) as nl:
        nsid = _parse_nsid((nl.get(_GET_NSID, request) or b"")[4:])
        if nsid != _NO_NSID or not allocate:
            return nsid
        any_nsid = attribute(_NETNSA_NSID, struct.pack("=i", _NO_NSID))
        nl.execute(
            [Message(_NEW_NSID, 0, request + any_nsid)], "assign a namespace ID", ignore=(errno.EEXIST,)
        )
        return _parse_nsid((nl.get(_GET_NSID, request) or b"")[4:])


def _parse_nsid(data: bytes) -> int:
    return int(struct.unpack("=i", netlink.attributes(data).get(_NETNSA_NSID, b"\xff" * 4))[0])


def _open_sockets() -> tuple[socket.socket, ...] | None:
    """Subscribe to changes in all namespaces. Return () if unsupported, or None after a transient error."""
    sockets: list[socket.socket] = []
    transient = False
    try:
        for family, groups in ((netlink.NETFILTER, _NFTABLES_GROUPS), (netlink.ROUTE, _ROUTE_GROUPS)):
            sockets.append(run_in_netns(PROCESS_NETNS, _subscribe, family, groups))
        nsid = run_in_new_netns(_trigger_test_events)
        if all(nsid in _drain(subscription)[0] for subscription in sockets):
            return tuple(sockets)
        reason = "no notifications from other namespaces"
    except (OSError, NetworkError) as error:
        reason = str(error)
        transient = isinstance(error, OSError) and error.errno in _TRANSIENT_ERRNOS
    for sock in sockets:
        sock.close()
    if transient:
        return None
    logger.info("netlink notifications unavailable, polling for changes: reason=%s", reason)
    return ()


def _subscribe(family: int, groups: tuple[int, ...]) -> socket.socket:
    sock = netlink.open_socket(family, socket.SOCK_NONBLOCK)
    try:
        sock.setsockopt(SOL_NETLINK, _LISTEN_ALL_NSID, 1)
        sock.bind((0, 0))
        for group in groups:
            sock.setsockopt(SOL_NETLINK, _ADD_MEMBERSHIP, group)
    except OSError:
        sock.close()
        raise
    return sock


def _trigger_test_events() -> int:
    """Trigger one nftables and one rtnetlink event in the thread's namespace, and return its ID."""
    _, [nsid] = _identify("/proc/thread-self/ns/net")
    libnftables.run("add table inet swarmpy_news\n")
    with Netlink(netlink.ROUTE) as nl:
        nl.execute([_LOOPBACK_UP], "bring up the loopback link")
    return nsid
