"""The parser of /proc/drbd, which gives the state of all resources without starting a process."""

import re
from dataclasses import dataclass

from swarmpy.model.drbd import Connection, DiskState

_MINOR = re.compile(
    r"^ *(?P<minor>\d{1,7}): cs:(?P<connection>\w+)"
    r"(?: ro:(?P<role>\w+)/(?P<peer_role>\w+) ds:(?P<disk>\w+)/(?P<peer_disk>\w+) . (?P<io>[rs]).*\n"
    r".* lo:(?P<disk_requests>\d{1,10}) .* oos:(?P<kibibytes>\d{1,20}))?",
    re.MULTILINE | re.ASCII,
)
_CONNECTIONS = {
    name: connection
    for connection, names in {
        Connection.STANDALONE: "StandAlone Unconfigured",
        Connection.CONNECTED: "Connected VerifyS VerifyT",
        Connection.SYNC_SOURCE: "StartingSyncS WFBitMapS SyncSource PausedSyncS Ahead",
        Connection.SYNC_TARGET: "StartingSyncT WFBitMapT WFSyncUUID SyncTarget PausedSyncT Behind",
    }.items()
    for name in names.split()
}
"""All other states are steps between the loss of a connection and the next."""
_DISKS = {state.value: state for state in DiskState}


@dataclass(frozen=True, slots=True)
class Status:
    """The state of one minor. The defaults are those of one that does not exist."""

    connection: Connection = Connection.STANDALONE
    primary: bool = False
    peer_primary: bool = False
    disk: DiskState = DiskState.DISKLESS
    attaching: bool = False
    peer_disk: DiskState = DiskState.UNKNOWN
    frozen: bool = False
    out_of_sync: int = 0
    disk_requests: int = 0


def parse(text: str) -> dict[int, Status]:
    """Return the state of each minor. A disk that is attaching or has failed counts as diskless."""
    return {
        int(found["minor"]): Status(
            connection=_CONNECTIONS.get(found["connection"], Connection.CONNECTING),
            primary=found["role"] == "Primary",
            peer_primary=found["peer_role"] == "Primary",
            disk=_DISKS.get(found["disk"], DiskState.DISKLESS),
            attaching=found["disk"] in ("Attaching", "Negotiating"),
            peer_disk=_DISKS.get(found["peer_disk"] or DiskState.UNKNOWN, DiskState.DISKLESS),
            frozen=found["io"] == "s",
            out_of_sync=int(found["kibibytes"] or 0) << 10,
            disk_requests=int(found["disk_requests"] or 0),
        )
        for found in _MINOR.finditer(text)
    }
