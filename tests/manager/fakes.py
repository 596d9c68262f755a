"""In-memory fakes for the manager's tests: a single-member Raft log and channels."""

import asyncio
from typing import Any

from swarmpy.adapters.raft.settings import RaftSettings
from swarmpy.ports import (
    Body,
    NotLeaderError,
    Peer,
    RaftMember,
    RaftRole,
    RaftStatus,
    ReadIndex,
    StateMachine,
    TransportError,
)


class LocalLog:
    """A `ReplicatedLog` with one member, which is the leader until `depose` is called."""

    failure: str | None = None
    catch_up_error: str | None = None
    outdated = False

    def __init__(self, machine: StateMachine, node_id: str = "m1") -> None:
        self._machine, self._id = machine, node_id
        self._index = 1
        self._role = RaftRole.LEADER
        self._moved = asyncio.Event()
        self.entries: list[bytes] = []
        self.members = [RaftMember(node_id, "m1:2377")]
        self.hold: asyncio.Event | None = None
        self.silence: dict[str, float] = {}

    async def start(self) -> None:
        """Nothing to recover."""

    async def stop(self) -> None:
        self.depose()

    def depose(self) -> None:
        self._role = RaftRole.FOLLOWER
        self._moved.set()

    @property
    def epoch(self) -> int | None:
        return 0

    def status(self) -> RaftStatus:
        leader = self._id if self._role is RaftRole.LEADER else None
        members = tuple(self.members)
        heard = frozenset({self._id})
        return RaftStatus(self._role, 1, leader, self._index, self._index, members, heard, self.silence)

    async def propose(self, entry: bytes, *, timeout: float = 10.0) -> tuple[int, Any]:
        if self.hold is not None:
            await self.hold.wait()
        if len(entry) > RaftSettings().max_entry:
            raise ValueError("too large, as for the real log")
        if self._role is not RaftRole.LEADER:
            raise NotLeaderError(None)
        self._index += 1
        self.entries.append(entry)
        return self._index, self._machine.apply(self._index, entry)

    async def read_index(self, *, timeout: float = 5.0) -> int:
        if self._role is not RaftRole.LEADER:
            raise NotLeaderError(None)
        return self._index

    async def leader_read_index(self, *, timeout: float = 5.0) -> ReadIndex:
        return ReadIndex(await self.read_index(), self._id, frozenset({self._id}))

    async def wait_applied(self, index: int, *, timeout: float = 5.0) -> None:
        assert index <= self._index

    async def wait_status(self, previous: RaftStatus | None) -> RaftStatus:
        while previous is not None and self.status().role is previous.role:
            self._moved.clear()
            await self._moved.wait()
        return self.status()

    async def add_member(self, member: RaftMember, *, timeout: float = 30.0) -> None:
        self.members.append(member)

    async def remove_member(self, member_id: str, *, timeout: float = 10.0) -> None:
        self.members = [member for member in self.members if member.id != member_id]

    async def force_new_cluster(self) -> None:
        """Do nothing: the log already has one member."""

    async def transfer_leadership(self, member_id: str | None = None, *, timeout: float = 5.0) -> None:
        self.depose()


class Pipe:
    """One end of an in-memory channel."""

    def __init__(self, peer: Peer) -> None:
        self.peer = peer
        self._inbox: asyncio.Queue[Body | None] = asyncio.Queue()
        self.other: Pipe
        self.closed = False

    async def send(self, body: Body) -> None:
        if self.closed:
            raise TransportError("closed")
        await self.other._inbox.put(dict(body))

    async def recv(self) -> Body:
        body = await self._inbox.get()
        if body is None:
            self.closed = True
            raise TransportError("closed")
        return body

    async def close(self) -> None:
        for end in (self, self.other):
            if not end.closed:
                end.closed = True
                await end._inbox.put(None)


def pipe(client: Peer, server: Peer) -> tuple[Pipe, Pipe]:
    """Return the (client, server) ends of a channel."""
    near, far = Pipe(server), Pipe(client)
    near.other, far.other = far, near
    return near, far


class CountingEntropy:
    """Deterministic entropy based on a counter."""

    def __init__(self) -> None:
        self.count = 0

    def token(self, size: int) -> bytes:
        self.count += 1
        return self.count.to_bytes(size, "big")

    def uniform(self, low: float, high: float) -> float:
        return low
