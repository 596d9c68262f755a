"""A single Raft member on a real directory and in real time, for tests with real processes."""

import dataclasses
import os

from swarmpy.adapters.disk import FileDisk
from swarmpy.adapters.raft import RaftLog, RaftSettings
from swarmpy.pki.encryption import AesGcmEncryptor
from swarmpy.ports import RaftMember
from tests.adapters.raft.fakes import FakeClock, FakeEntropy, FakeTransport, ListStateMachine, Network

KEY = bytes(range(32))
SETTINGS = RaftSettings(snapshot_entries=40, keep_entries=10)


def make_log(
    folder: str | os.PathLike[str], *, bulk: bool = False, disk: FileDisk | None = None, **settings: int
) -> tuple[RaftLog, ListStateMachine]:
    """Return an unstarted single-member log and its state machine."""
    machine = ListStateMachine()
    log = RaftLog(
        "a",
        "a:2377",
        disk or FileDisk(folder),
        FakeTransport(Network(1), "a"),
        FakeClock(),
        FakeEntropy(1),
        machine,
        AesGcmEncryptor(KEY),
        bootstrap_members=[RaftMember("a", "a:2377")],
        settings=dataclasses.replace(SETTINGS, **settings),
        snapshot_disk=FileDisk(folder) if bulk else None,
    )
    return log, machine


async def wait_until_leader(log: RaftLog) -> None:
    """Wait until the member is the leader and has applied its whole log."""
    status = log.status()
    while status.role.value != "leader":
        status = await log.wait_status(status)
    await log.read_index()
