"""Unmodified `pysyncobj.SyncObj` on the harness's clock, random source and links."""

import pickle
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pysyncobj.syncobj
from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf, replicated
from pysyncobj.transport import Transport

from swarmpy.adapters.raft.consensus.pinned import RaftNode
from tests.adapters.raft.stock.harness import RANDOM_VALUES, Message, ScriptedCluster

REASONS = {getattr(FAIL_REASON, name): name for name in dir(FAIL_REASON) if name.isupper()}


class StockEnvironment:
    """Replacements for the stock module's clock, random source and poller."""

    now: Callable[[], float] = staticmethod(lambda: 1000.0)
    name = "a"

    @classmethod
    def clock(cls) -> float:
        return cls.now()

    @classmethod
    def random(cls) -> float:
        return RANDOM_VALUES[cls.name]


class NoPoller:
    def subscribe(self, *_: Any) -> None: ...
    def unsubscribe(self, *_: Any) -> None: ...
    def poll(self, timeout: float) -> None: ...


class LinkTransport(Transport):
    """A pysyncobj transport over the harness's links. Like the TCP transport, it accepts only known peers."""

    ready = True

    def __init__(self, state: ScriptedCluster, name: str, peers: set[str]) -> None:
        super().__init__(None, None, [])
        self.state, self.name, self.peers = state, name, peers

    def addNode(self, node: Any) -> None:
        self.peers.add(node.id)
        if frozenset((self.name, node.id)) in self.state.connected:
            self._onNodeConnected(node)

    def dropNode(self, node: Any) -> None:
        self.peers.discard(node.id)
        self._onNodeDisconnected(node)

    def send(self, node: Any, message: Message) -> None:
        self.state.send(self.name, node.id, message)

    def destroy(self) -> None: ...


class Values(SyncObj):
    """The replicated state: a list of values."""

    def __init__(self, *args: Any, **more: Any) -> None:
        super().__init__(*args, **more)
        self.values: list[bytes] = []

    @replicated
    def put(self, value: bytes) -> int:
        self.values.append(value)
        if value.startswith(b"raise"):
            raise RuntimeError("the machine raises")
        return len(self.values)


class StockMember:
    def __init__(self, state: ScriptedCluster, name: str, others: list[str]) -> None:
        self.state, self.name = state, name
        self.failure: Exception | None = None
        self.transport = LinkTransport(state, name, set(others))
        knobs = state.knobs
        directory = state.root / name
        directory.mkdir(exist_ok=True)
        files = knobs.get("files", False)
        conf = SyncObjConf(
            autoTick=False,
            raftMinTimeout=1.0,
            raftMaxTimeout=2.0,
            connectionTimeout=3.5,
            commandsWaitLeader=False,
            dynamicMembershipChange=True,
            appendEntriesBatchSizeBytes=knobs.get("batch", 2**16),
            logCompactionBatchSize=knobs.get("chunk", 2**16),
            logCompactionMinEntries=10**9,
            logCompactionMinTime=10**9,
            journalFile=str(directory / "journal") if files else None,
            fullDumpFile=str(directory / "dump") if files else None,
            useFork=False,
            serializeChecker=knobs.get("serialize_checker"),
        )
        self._enter()
        self.obj = Values(
            RaftNode(name), map(RaftNode, others), conf=conf, nodeClass=RaftNode, transport=self.transport
        )

    def _enter(self) -> None:
        StockEnvironment.now = staticmethod(lambda: self.state.now)
        StockEnvironment.name = self.name

    def _get(self, field: str) -> Any:
        return getattr(self.obj, f"_SyncObj__{field}")

    def tick(self) -> None:
        """Tick like pysyncobj's own thread, which logs an exception and continues."""
        self._enter()
        try:
            self.obj.doTick(0.0)
        except Exception as error:
            self.failure = error

    def receive(self, source: str, message: Message) -> None:
        if source in self.transport.peers:
            self.deliver(source, message)

    def deliver(self, source: str, message: Message) -> None:
        """Deliver a message that was already read from the connection when the peer was dropped."""
        self._enter()
        try:
            self.transport._onMessageReceived(RaftNode(source), message)
        except Exception as error:
            self.failure = error

    def up(self, peer: str) -> None:
        if peer in self.transport.peers:
            self.transport._onNodeConnected(RaftNode(peer))

    def down(self, peer: str) -> None:
        self.transport._onNodeDisconnected(RaftNode(peer))

    def die(self) -> None:
        """Simulate kill -9: written data survives in the page cache."""
        self._get("raftLog")._destroy()

    def propose(self, value: bytes, done: Callable[[str], None]) -> None:
        self.obj.put(value, callback=lambda _result, reason: done(REASONS[reason]))

    def read(self, done: Callable[[list[bytes] | None], None]) -> None:
        """Read in the only way that stock pysyncobj offers: check for leadership, then read local state."""
        done(list(self.obj.values) if self.obj._isLeader() else None)

    def add(self, name: str) -> None:
        self.obj.addNodeToCluster(RaftNode(name))

    def remove(self, name: str) -> None:
        self.obj.removeNodeFromCluster(RaftNode(name))

    def compact(self) -> None:
        self.obj.forceLogCompaction()
        self.tick()
        self.tick()

    @property
    def values(self) -> list[bytes]:
        return self.obj.values

    @property
    def leads(self) -> bool:
        return bool(self.obj._isLeader())

    @property
    def term(self) -> int:
        return int(self._get("raftCurrentTerm"))

    @property
    def commit_index(self) -> int:
        return int(self._get("raftCommitIndex"))

    @property
    def applied_index(self) -> int:
        return int(self._get("raftLastApplied"))

    @property
    def last_index(self) -> int:
        return int(self._get("raftLog")[-1][1])

    @property
    def voters(self) -> set[str]:
        return {node.id for node in self._get("otherNodes")} | {self.name}

    def matched(self, name: str) -> int:
        return int(self._get("raftMatchIndex").get(RaftNode(name), 0))


class StockImplementation:
    def make(self, state: ScriptedCluster, name: str, founders: str, *, joins: bool) -> StockMember:
        others = state.knobs.get("arguments", {}).get(name, founders)
        return StockMember(state, name, [n for n in others if n != name])

    def is_snapshot(self, message: Message) -> bool:
        return message.get("serialized") is not None

    def spoil_snapshot(self, message: Message) -> Message:
        data, first, last = message["serialized"]
        return {**message, "serialized": (bytes(len(data)), first, last)}

    def answer(self, term: int, next_index: int) -> Message:
        """Build a reply. The stock format has no term field."""
        return {"type": "next_node_idx", "next_node_idx": next_index, "reset": False, "success": True}

    def vote_request(self, term: int, last_index: int, last_term: int) -> Message:
        return {
            "type": "request_vote",
            "term": term,
            "last_log_index": last_index,
            "last_log_term": last_term,
        }

    def grants(self, message: Message) -> bool:
        return bool(message["type"] == "response_vote")


def patches() -> dict[str, Any]:
    """Return the only globals of `pysyncobj.syncobj` that are patched."""
    assert Path(pysyncobj.syncobj.__file__).name == "syncobj.py"
    return {
        "monotonicTime": StockEnvironment.clock,
        "random": StockEnvironment,
        "createPoller": lambda _: NoPoller(),
    }


def pickled(value: Any) -> bytes:
    return pickle.dumps(value, 2)
