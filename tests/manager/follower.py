"""The control plane of a follower, and a command for it to forward."""

from swarmpy.manager.control import ManagerControl
from swarmpy.manager.diagnostics import NetworkDiagnostics
from swarmpy.manager.dispatcher.notifier import AgentNotifier
from swarmpy.manager.leader_client import LeaderClient
from swarmpy.manager.logs import LogBroker
from swarmpy.manager.store import Store
from swarmpy.manager.streams import StreamBroker
from swarmpy.manager.writer import Writer
from swarmpy.model import codec
from swarmpy.model.commands import CreateService, Result
from swarmpy.ports import RaftMember, RaftRole, RaftStatus, ReadIndex
from tests.manager.fakes import CountingEntropy, LocalLog
from tests.manager.writer_harness import StepClock

COMMAND = CreateService(id="s", spec="{}")
DONE = {"result": codec.encode(Result(id="s", index=9))}


class FollowerLog(LocalLog):
    """A follower's log with a known leader."""

    def status(self) -> RaftStatus:
        members = (RaftMember("m1", "m1:2377"), RaftMember("m2", "m2:2377"))
        return RaftStatus(RaftRole.FOLLOWER, 1, "m2", 9, 9, members)

    async def leader_read_index(self, *, timeout: float = 5.0) -> ReadIndex:
        return ReadIndex(9, "m2", frozenset({"m2", "m3.1"}))

    async def wait_applied(self, index: int, *, timeout: float = 5.0) -> None:
        assert index == 9


def control_over(log: LocalLog, store: Store, transport: object) -> ManagerControl:
    """Return the control plane of follower m1."""
    leader = LeaderClient("m1", lambda: "m1:2377", log, transport, {})  # type: ignore[arg-type]  # only calls are made
    doctor = NetworkDiagnostics(CountingEntropy(), lambda: "m1:2377", leader.call, AgentNotifier(dict))
    broker = LogBroker(store, CountingEntropy(), lambda: "m1:2377", leader.call, AgentNotifier(dict))
    streams = StreamBroker(
        CountingEntropy(), lambda: "m1:2377", leader.call, AgentNotifier(dict), lambda: store.state
    )
    return ManagerControl(
        log, store, Writer(log, store, StepClock()), leader, CountingEntropy(), broker, doctor, streams
    )
