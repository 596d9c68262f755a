"""Seeded random faults against the Raft core.

Messages are duplicated, reordered, dropped and delayed; members are partitioned, killed, added and removed;
logs are compacted. Safety must not depend on FIFO delivery, because two connections between the same members
already violate it.
"""

import random

import pytest

from tests.adapters.raft.fakes import ListStateMachine
from tests.adapters.raft.stock import ours as cast
from tests.adapters.raft.stock.conftest import ClusterFactory
from tests.adapters.raft.stock.harness import ScriptedCluster


class SeededRandomValues:
    """Replaces the members' fixed random values with seeded ones."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng

    def __getitem__(self, _name: str) -> float:
        return self._rng.random()


class Chaos:
    def __init__(self, state: ScriptedCluster, rng: random.Random) -> None:
        self.state, self.rng = state, rng
        self.repeats = rng.random() * 0.1
        self.losses = rng.choice([0.0, 0.0, 0.05])
        self.reorders = rng.random() < 0.5
        self.leaders: dict[int, str] = {}
        self.applied: dict[int, bytes] = {}
        self.joined: set[str] = set()
        self.down: set[str] = set()
        self.fresh = iter("fgh")
        self.proposed = 0
        self.seen: dict[str, tuple[ListStateMachine, int, int]] = {}

    # -------------------------------------------------- one step

    def moment(self) -> None:
        state, rng = self.state, self.rng
        state.now += rng.choice([0.02, 0.05, 0.1])
        for name in sorted(state.members):
            state[name].tick()
        for link in sorted(state.links):
            if link not in state.held:
                self.deliver(*link)
        for name in self.leading():
            if rng.random() < 0.5:
                state.propose(name, b"v%d" % self.proposed)
                self.proposed += 1
        self.trouble()
        self.judge()

    def deliver(self, source: str, target: str) -> None:
        state, rng = self.state, self.rng
        for _ in range(rng.randint(0, len(state.links.get((source, target), ())))):
            queue = state.links.get((source, target))
            if not queue or target not in state.members:
                return
            place = rng.randrange(min(len(queue), 4)) if self.reorders else 0
            message = queue[place]
            if rng.random() >= self.repeats:
                del queue[place]
            if rng.random() >= self.losses:
                state[target].receive(source, message)

    def leading(self) -> list[str]:
        return [name for name in sorted(self.state.members) if self.state[name].leads]

    # -------------------------------------------------- faults and operator actions

    def trouble(self) -> None:
        state, rng = self.state, self.rng
        alive, dice = sorted(state.members), rng.random()
        one, other = rng.choice(alive), rng.choice(alive)
        if dice < 0.01:
            state.disconnect(one, other)
        elif dice < 0.02 and one != other:
            state.block(one, other, one_way=rng.random() < 0.5)
        elif dice < 0.03:
            state.hold(one, other)
        elif dice < 0.06:
            self.heal()
        elif dice < 0.09 and len(alive) > 1:
            state.crash(one)
            self.down.add(one)
        elif dice < 0.15 and self.down:
            self.rise(rng.choice(sorted(self.down)))
        elif dice < 0.18:
            state[one].compact()
        elif dice < 0.22:
            for leader in self.leading():
                self.change(leader, rng.random() < 0.5)

    def change(self, leader: str, grow: bool) -> None:
        state = self.state
        rest = sorted(state[leader].voters - {leader})
        if grow:
            name = next(self.fresh, None)
            if name is not None:
                self.joined.add(name)
                self.rise(name)
                state[leader].add(name)
        elif len(rest) > 2:
            state[leader].remove(self.rng.choice(rest))

    def rise(self, name: str) -> None:
        self.down.discard(name)
        self.state.start(name, joins=name in self.joined)
        self.state.connect_to(name, sorted(self.state.members))

    def heal(self) -> None:
        self.state.blocked.clear()
        self.state.release()
        for name in sorted(self.state.members):
            self.state.connect_to(name, sorted(self.state.members))

    # -------------------------------------------------- invariants

    def judge(self) -> None:
        for name in sorted(self.state.members):
            member = self.state[name]
            assert member.failure is None, f"{name} stopped: {member.failure!r}"
            if member.leads:
                assert self.leaders.setdefault(member.term, name) == name, f"two lead term {member.term}"
            self.compare(name, member.machine)  # type: ignore[attr-defined]

    def compare(self, name: str, machine: ListStateMachine) -> None:
        """Compare the member's newly applied entries with those that other members applied."""
        known, loads, seen = self.seen.get(name, (machine, 0, 0))
        begin = seen if (known, loads) == (machine, machine.loads) else 0
        for index, value in machine.entries[begin:]:
            assert self.applied.setdefault(index, value) == value, f"{name} applied another entry {index}"
        self.seen[name] = (machine, machine.loads, len(machine.entries))

    def calm(self) -> None:
        """Check that after healing there is a leader with all acknowledged writes, and the voters agree."""
        for name in sorted(self.down):
            self.rise(name)
        self.heal()
        state = self.state

        def agreed() -> bool:
            self.judge()
            if len(self.leading()) != 1:
                return False
            leader = state[self.leading()[0]]
            applied = {state[name].applied_index for name in leader.voters}
            return applied == {leader.last_index} and leader.commit_index == leader.last_index

        state.until(agreed, limit=30)
        (leader,) = self.leading()
        assert state.lost(leader) == []
        for name in sorted(state[leader].voters):
            assert state[name].values == state[leader].values


@pytest.mark.parametrize("seed", range(5))
def test_no_acknowledged_write_lost_and_no_divergence(
    ours: ClusterFactory, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    rng = random.Random(seed)
    monkeypatch.setattr(cast, "RANDOM_VALUES", SeededRandomValues(rng))
    state = ours(
        "abcde"[: rng.choice([3, 3, 5])], batch=rng.choice([20, 200]), chunk_bytes=rng.choice([64, 4096])
    )
    state.boot()
    chaos = Chaos(state, rng)
    for _ in range(300):
        chaos.moment()
    chaos.calm()
    assert len(state.acked) > 5
