"""swarmpy's driver, core and store under the harness, which triggers each iteration."""

import asyncio
import dataclasses
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

import msgpack

from swarmpy.adapters.raft import RaftSettings
from swarmpy.adapters.raft.consensus.core import ApplyFailed, Core, Proposal
from swarmpy.adapters.raft.consensus.messages import validate
from swarmpy.adapters.raft.consensus.pinned import FAIL_REASON, CoreEnvironment, RaftNode
from swarmpy.adapters.raft.consensus.state import LEADER
from swarmpy.adapters.raft.driver import Driver
from swarmpy.adapters.raft.entries import REGULAR, Membership
from swarmpy.adapters.raft.storage.journal import BASE_ENTRY, Journal, LogImage
from swarmpy.adapters.raft.storage.store import LogStore
from swarmpy.pki.encryption import PlaintextEncryptor
from swarmpy.ports import RaftMember
from tests.adapters.raft.fakes import ListStateMachine, MemDisk
from tests.adapters.raft.stock.harness import RANDOM_VALUES, Message, ScriptedCluster

REASONS = {getattr(FAIL_REASON, name): name for name in dir(FAIL_REASON) if name.isupper()}
NEVER = 10**9


class InlineDisk(MemDisk):
    """An in-memory disk that runs jobs inline."""

    async def run_blocking(self, job: Callable[[], Any]) -> Any:
        return job()


class LinkTransport:
    def __init__(self, state: ScriptedCluster, name: str) -> None:
        self.state, self.name = state, name

    def send(self, peer: str, body: Mapping[str, Any]) -> None:
        self.state.send(self.name, peer, msgpack.unpackb(msgpack.packb(body)))

    def disconnect(self, peer: str) -> None:
        self.state.disconnect(self.name, peer)

    def set_members(self, addresses: Mapping[str, str]) -> None:
        """Do nothing: the scenario makes the connections."""


class OurMember:
    def __init__(self, state: ScriptedCluster, name: str, founders: str, disk: Any) -> None:
        self.state, self.name = state, name
        self.failure: Exception | None = None
        self.loop = state.knobs["loop"]
        self.machine = ListStateMachine()
        self.disk = disk
        store = LogStore(disk, "raft", PlaintextEncryptor(), name)
        found = store.open()
        image = found.image
        if found.fresh:
            if founders:
                first = Membership.from_members(RaftMember(n, n) for n in founders).to_entry()
                image = LogImage(1, None, (BASE_ENTRY, (first, 2, 1)))
            store.create(image)
        if found.snapshot is not None:
            self.machine.load(found.snapshot.data)()
        surroundings = CoreEnvironment(lambda: state.now, lambda: RANDOM_VALUES[name], Journal(image))
        settings = dataclasses.replace(
            RaftSettings(),
            batch_bytes=state.knobs.get("batch", 2**16),
            chunk_bytes=state.knobs.get("chunk", 2**16),
            snapshot_entries=NEVER,
            keep_entries=0,
            snapshot_retry=0.01,  # the driver sleeps in real time, not in harness time
        )
        with surroundings:
            self.core = Core(
                name, surroundings, self.machine, settings, found.snapshot, on_unreadable=lambda _: None
            )
        self.driver = Driver(self.core, store, (disk, disk), settings, lambda _: None)
        self.driver.transport = LinkTransport(state, name)  # type: ignore[assignment]
        self.joining: list[str] = []

    def tick(self) -> None:
        """Run one driver iteration and its background work."""
        if self.failure is not None:
            return
        self._add()
        try:
            self.loop.run_until_complete(self.driver._step())
            while self.driver._background:
                self.loop.run_until_complete(asyncio.gather(*self.driver._background))
        except Exception as error:
            # The daemon would stop its log here.
            self.failure = error

    def receive(self, source: str, message: Message) -> None:
        checked = validate(message)
        assert checked is not None
        self.driver.post(partial(self.core.receive, source, checked))
        self.tick()

    deliver = receive

    def up(self, peer: str) -> None:
        self.driver.on_connected(peer)

    def down(self, peer: str) -> None:
        self.driver.on_disconnected(peer)

    def die(self) -> None:
        """Simulate kill -9 plus power loss."""
        self.disk.crash()

    def propose(self, value: bytes, done: Callable[[str], None]) -> None:
        def told(_index: int, result: Any, reason: int) -> None:
            done("FAILED" if isinstance(result, ApplyFailed) else REASONS[reason])

        self.driver.propose(Proposal(REGULAR + value, told))

    def read(self, done: Callable[[list[bytes] | None], None]) -> None:
        def told(index: int | None) -> None:
            done(None if index is None else self.machine.values())

        self.driver.post(lambda: self.core.read(told))

    def add(self, name: str) -> None:
        """Add a learner and promote it once it has caught up, like `RaftLog.add_member`."""
        self.joining.append(name)
        self.driver.change_membership(
            (lambda m: m.with_member(RaftMember(name, name, voter=False)), lambda *_: None)
        )

    def remove(self, name: str) -> None:
        self.driver.change_membership((lambda m: m.without([name]), lambda *_: None))

    def _add(self) -> None:
        for name in list(self.joining):
            if self.core.raft_state == LEADER and self.core.is_caught_up(name):
                self.joining.remove(name)
                self.driver.change_membership(
                    (lambda m, n=name: m.with_member(RaftMember(n, n)), lambda *_: None)
                )

    def compact(self) -> None:
        self.driver._snapshot_entries = 1
        self.tick()
        self.driver._snapshot_entries = NEVER
        self.tick()

    @property
    def values(self) -> list[bytes]:
        return self.machine.values()

    @property
    def leads(self) -> bool:
        return self.core.raft_state == LEADER

    @property
    def term(self) -> int:
        return self.core.term

    @property
    def commit_index(self) -> int:
        return self.core.commit_index

    @property
    def applied_index(self) -> int:
        return self.core.applied_index

    @property
    def last_index(self) -> int:
        return self.core.last_index

    @property
    def voters(self) -> set[str]:
        return set(self.core.membership.voters())

    def matched(self, name: str) -> int:
        return self.core.match_index.get(RaftNode(name), 0)


class OurImplementation:
    def make(self, state: ScriptedCluster, name: str, founders: str, *, joins: bool) -> OurMember:
        disks = state.knobs.setdefault("disks", {})
        return OurMember(state, name, "" if joins else founders, disks.setdefault(name, InlineDisk()))

    def is_snapshot(self, message: Message) -> bool:
        return bool(message["type"] == "install")

    def spoil_snapshot(self, message: Message) -> Message:
        return {**message, "data": bytes(len(message["data"]))}

    def answer(self, term: int, next_index: int) -> Message:
        return {"type": "next_node_idx", "term": term, "next_node_idx": next_index, "success": True, "seq": 1}

    def vote_request(self, term: int, last_index: int, last_term: int) -> Message:
        return {
            "type": "request_vote",
            "term": term,
            "last_log_index": last_index,
            "last_log_term": last_term,
            "pre": False,
            "force": True,
        }

    def grants(self, message: Message) -> bool:
        return bool(message["type"] == "response_vote" and message["granted"] and not message["pre"])
