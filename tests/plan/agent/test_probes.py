"""The peer failure detector: invariants, and timing on a simulated network in virtual time."""

import random
from collections.abc import Callable, Iterator

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from swarmpy.model.network.diagnostics import mtu_error_message
from swarmpy.model.network.tables import NetworkTable
from swarmpy.plan.agent.network import dns, local_tables, probes
from swarmpy.plan.agent.network.probes import (
    MIN_MISSED_PROBES,
    PROBE_INTERVAL,
    DetectorState,
    Peer,
    tick,
)
from tests.plan.agent.network_harness import ME, OTHER, endpoint, mesh, table

PEERS = ("10.0.0.2", "10.0.0.3", "10.0.0.4")
Passes = Callable[[str, float, random.Random], bool]


class SimulatedPeers:
    """Simulated peers that reply after `delay` while `passes` allows the round trip.

    Each also sends keepalives on its own schedule, acknowledging the last sequence number it received.
    """

    def __init__(
        self, passes: Passes, peers: tuple[str, ...] = PEERS, delay: float = 0.001, seed: int = 1
    ) -> None:
        self.passes, self.peers, self.delay = passes, peers, delay
        self.random = random.Random(seed)
        self.watch, self.now = DetectorState(), 100.0
        self.on_the_way: list[tuple[float, str]] = []
        self.got: dict[str, float] = {}
        """Send time of the last packet that each peer received."""
        self.greets = {
            key: 100.0 + self.random.random() * probes.timing(len(peers)).interval for key in peers
        }
        self.losses: list[tuple[float, str]] = []
        self.asked = 0
        self.stall: tuple[float, float] | None = None

    def until(self, end: float, stop: Callable[[], bool] = lambda: False) -> None:
        while self.now < end and not stop():
            if self.stall and self.now >= self.stall[0]:
                self.now, self.stall = self.now + self.stall[1], None
            here = [(key, when) for when, key in self.on_the_way if when <= self.now]
            self.on_the_way = [item for item in self.on_the_way if item[0] > self.now]
            before = self.watch.lost
            found = tick(self.watch, self.now, self.peers, [*here, *self.greeted()])
            self.watch = found.state
            self.losses += [(self.now, key) for key in sorted(self.watch.lost - before)]
            self.asked += len(found.probe) + len(found.keepalive)
            for key in (*found.probe, *found.keepalive):
                if self.passes(key, self.now, self.random):
                    self.got[key] = self.now
                    if key in found.probe:
                        self.on_the_way.append((self.now + self.delay, key))
            assert found.wake_at is not None
            assert found.wake_at > self.now
            self.now = found.wake_at

    def greeted(self) -> Iterator[tuple[str, float]]:
        """Yield the liveness evidence from the keepalives received so far."""
        for key in self.peers:
            while (came := self.greets[key] + self.delay / 2) <= self.now:
                if key in self.got and self.passes(key, self.greets[key], self.random):
                    yield key, probes.alive_until(self.got[key], came, len(self.peers))
                self.greets[key] += probes.timing(len(self.peers)).interval

    @property
    def lost(self) -> set[str]:
        return set(self.watch.lost)


def dead(*keys: str, since: float) -> Passes:
    return lambda key, now, _random: key not in keys or now < since


@given(st.floats(101, 102), st.floats(0.0001, 0.15))
@settings(max_examples=60, deadline=None)
def test_only_dead_peer_is_lost_within_a_second(since: float, delay: float) -> None:
    transport = SimulatedPeers(dead(PEERS[1], since=since), delay=delay)
    transport.until(since + 10, lambda: bool(transport.lost))
    assert transport.losses
    assert 0.5 <= transport.losses[0][0] - since <= 1.0
    transport.until(since + 5)
    assert transport.lost == {PEERS[1]}


@given(st.floats(101, 102), st.integers(0, 2**32), st.floats(0, 0.05))
@settings(max_examples=60, deadline=None)
def test_no_peer_is_lost_when_all_are_unresponsive(since: float, seed: int, loss: float) -> None:
    def passes(_key: str, now: float, rng: random.Random) -> bool:
        return now < since and rng.random() > loss

    transport = SimulatedPeers(passes, seed=seed)
    transport.until(since + 20)
    assert transport.losses == []


def test_only_peer_and_never_seen_peer_are_not_lost() -> None:
    transport = SimulatedPeers(dead(PEERS[0], since=101), peers=PEERS[:1])
    transport.until(110)
    assert transport.lost == set()
    blocked = SimulatedPeers(dead(PEERS[0], since=0))
    blocked.until(110)
    assert blocked.lost == set()


def test_isolation_does_not_change_lost_set() -> None:
    transport = SimulatedPeers(lambda key, now, _: now < 101 or (key != PEERS[0] and now < 105))
    transport.until(120)
    assert transport.lost == {PEERS[0]}


def test_all_but_one_may_die_at_once() -> None:
    transport = SimulatedPeers(dead(*PEERS[:2], since=101))
    transport.until(102.05)
    assert transport.lost == set(PEERS[:2])


def test_recovery_needs_several_replies() -> None:
    back = 105.0
    transport = SimulatedPeers(lambda key, now, _: key != PEERS[0] or now < 101 or now >= back)
    transport.until(back + 0.5)
    assert transport.lost == {PEERS[0]}
    transport.until(back + 1.5)
    assert transport.lost == set()


def test_sporadic_replies_do_not_recover_peer() -> None:
    transport = SimulatedPeers(lambda key, now, _: key != PEERS[0] or now < 101 or int(now * 10) % 20 == 0)
    transport.until(160)
    assert transport.lost == {PEERS[0]}
    assert len(transport.losses) == 1


@pytest.mark.parametrize("seconds", [0.5, 2.0, 60.0])
def test_local_stall_loses_no_peers(seconds: float) -> None:
    transport = SimulatedPeers(lambda *_: True)
    transport.stall = (101.0, seconds)
    transport.until(101 + seconds + 5)
    assert transport.losses == []


# ---------------------------------------------------------------- 5% packet loss


def probes_until_lost() -> int:
    """Return the number of consecutive lost probes that causes a false positive."""
    transport = SimulatedPeers(lambda key, now, _: key != PEERS[0] or now < 101)
    asked: list[float] = []
    inner = transport.passes
    transport.passes = lambda key, now, rng: (
        asked.append(now) if key == PEERS[0] else None,
        inner(key, now, rng),
    )[1]
    transport.until(110, lambda: bool(transport.lost))
    return sum(now >= 101 for now in asked)


def test_false_positive_rate_at_five_percent_loss() -> None:
    round_trip = 1 - 0.95**2  # the probe or the reply may be lost
    chances = 3600 / PROBE_INTERVAL
    assert probes_until_lost() >= 11
    assert round_trip ** probes_until_lost() * chances < 1e-5  # false positives per peer-hour


def test_no_false_positive_in_an_hour_at_five_percent_loss() -> None:
    transport = SimulatedPeers(lambda _key, _now, rng: rng.random() > 0.05 and rng.random() > 0.05)
    transport.until(100 + 3600)
    assert transport.losses == []


def test_dead_peer_is_detected_on_lossy_network() -> None:
    for seed in range(50):
        transport = SimulatedPeers(
            lambda key, now, rng: rng.random() > 0.1 and (key != PEERS[0] or now < 101), seed=seed
        )
        transport.until(102.3)
        assert transport.lost == {PEERS[0]}


# ---------------------------------------------------------------- cost


def addresses(count: int) -> tuple[str, ...]:
    return tuple(f"10.0.{item // 250}.{item % 250 + 1}" for item in range(count))


@pytest.mark.parametrize(("count", "within"), [(2, 1.0), (4, 1.0), (19, 2.0), (49, 5.0), (250, 22.0)])
def test_many_peers_stay_within_probe_rate_and_are_detected(count: int, within: float) -> None:
    peers = addresses(count)
    transport = SimulatedPeers(dead(peers[1], since=150), peers=peers)
    transport.until(120)
    transport.asked = 0
    transport.until(150)
    assert transport.asked <= min(count / PROBE_INTERVAL, probes.MAX_PROBE_RATE) * 30 * 1.1 + count
    transport.until(180, lambda: bool(transport.lost))
    assert transport.losses[0][0] - 150 <= within
    assert transport.lost == {peers[1]}


@pytest.mark.parametrize(("late", "rate"), [(1, 35), (24, 50), (48, 50), (49, 30)])
def test_late_peers_hardly_raise_the_packet_rate(late: int, rate: int) -> None:
    peers = addresses(49)
    transport = SimulatedPeers(dead(*peers[:late], since=110), peers=peers)
    transport.until(110)
    transport.asked = 0
    transport.until(140)
    assert transport.asked <= 30 * rate
    assert transport.lost == set(peers[:late] if late < 49 else ())


def test_a_node_that_is_always_late_blames_and_hurries_nobody() -> None:
    transport = SimulatedPeers(dead(PEERS[0], since=101))
    transport.until(101)
    transport.asked = 0
    for _ in range(100):
        transport.stall = (transport.now, 0.15)
        transport.until(transport.now + 0.001)
    assert transport.losses == []
    assert transport.asked <= 100 * len(PEERS)
    transport.until(transport.now + 1)
    assert transport.lost == {PEERS[0]}


@pytest.mark.parametrize("count", [2, 49])
def test_the_first_reply_after_isolation_is_no_witness_against_the_others(count: int) -> None:
    peers = addresses(count)
    transport = SimulatedPeers(lambda key, now, _: not 110 < now < 130 + 0.2 * (key != peers[0]), peers=peers)
    transport.until(150)
    assert transport.losses == []


def test_early_timer_needs_no_second_tick() -> None:
    transport = SimulatedPeers(lambda *_: True)
    transport.until(110)
    found = tick(transport.watch, transport.now - 0.001, PEERS, transport.greeted())
    assert found.keepalive == PEERS
    assert found.wake_at is not None
    assert found.wake_at > transport.now + PROBE_INTERVAL / 2


def test_probes_are_spread_evenly_in_large_cluster() -> None:
    addresses = [f"10.{entry // 200}.0.{entry % 200}" for entry in range(1000)]
    asked = dict.fromkeys(addresses, 0)
    for own in addresses:
        found = probes.select_peers(own, addresses)
        assert len(found) == probes.MAX_PEERS
        assert own not in found
        for item in found:
            asked[item] += 1
    assert set(asked.values()) == {probes.MAX_PEERS}
    assert probes.select_peers("10.0.0.1", ["10.0.0.2", "10.0.0.1", ""]) == ("10.0.0.2",)


# ---------------------------------------------------------------- invariants

peer_states = st.builds(
    Peer,
    last_reply=st.sampled_from([float("-inf"), 90.0, 99.0, 99.3, 99.8, 100.0]),
    last_probe=st.sampled_from([float("-inf"), 99.0, 99.8, 99.95, 100.0]),
    missed=st.integers(0, 20),
    streak=st.integers(0, 4),
    lost=st.booleans(),
)
detector_states = st.dictionaries(st.sampled_from(PEERS), peer_states).map(
    lambda peers: DetectorState(peers, wake_at=100.0)
)


@given(
    detector_states, st.lists(st.tuples(st.sampled_from(PEERS), st.floats(99, 100)), max_size=8), st.randoms()
)
@example(
    DetectorState(
        {PEERS[0]: Peer(last_reply=90.0, missed=7), PEERS[1]: Peer(last_reply=100.0)}, wake_at=100.0
    ),
    [],
    random.Random(1),
)
def test_invariants(watch: DetectorState, answers: list[tuple[str, float]], chance: random.Random) -> None:
    found = tick(watch, 100.0, PEERS, answers)
    assert found.wake_at is not None
    assert found.wake_at > 100.0
    again = tick(found.state, 100.0, PEERS)
    assert again.probe == again.keepalive == ()
    assert again.state.lost == found.state.lost
    assert replace(again.state, wake_at=0) == replace(found.state, wake_at=0)
    mixed, peers = list(answers), list(PEERS)
    chance.shuffle(mixed)
    chance.shuffle(peers)
    assert (
        tick(DetectorState(dict(reversed(watch.peers.items())), wake_at=100.0), 100.0, peers, mixed) == found
    )


@pytest.mark.parametrize("count", [1, 5, 20, probes.MAX_PEERS])
def test_constants_are_consistent(count: int) -> None:
    times = probes.timing(count)
    assert times.witness < MIN_MISSED_PROBES * times.fast_interval <= times.loss - times.late
    assert tick(DetectorState(), 1.0, ()).wake_at is None


# ---------------------------------------------------------------- effect on network tables

REMOTE = frozenset({"192.0.2.2"})


def serving_ids(of: NetworkTable) -> set[str]:
    return {item.id for item in probes.exclude_lost_peers(of, REMOTE).endpoints if item.serving}


def test_lost_peers_are_excluded_from_balancers_mesh_and_dns() -> None:
    here, there = endpoint(1), endpoint(2, OTHER)
    front, ingress = table(here, there), mesh(here, there)
    assert local_tables.SandboxTables({"n1": front}).table("t1").services[0].backends == (
        "10.0.1.1",
        "10.0.1.2",
    )
    cut = probes.exclude_lost_peers(front, REMOTE)
    assert local_tables.SandboxTables({"n1": cut}).table("t1").services[0].backends == ("10.0.1.1",)
    assert local_tables.desired_mesh(probes.exclude_lost_peers(ingress, REMOTE), ME).ports[0].backends == (
        "10.0.0.1",
    )
    resolver = dns.Resolver({"n1": cut}, {})
    asked = dns.DnsQuery("n1", "10.0.1.1", "tasks.web", "A")
    assert resolver.answer(asked).addresses == ("10.0.1.1",)
    # Forwarding entries stay, because the peer may recover at any moment.
    assert list(local_tables.neighbours(cut, ME)) == list(local_tables.neighbours(front, ME))


def test_service_with_only_lost_backends_keeps_them() -> None:
    gone, other = endpoint(2, OTHER), endpoint(3, OTHER, service="s2")
    both = table(endpoint(1), gone, other)
    assert serving_ids(both) == {"t1", "t3"}
    assert probes.exclude_lost_peers(table(gone, other), REMOTE) == table(gone, other)
    # An endpoint that is not serving does not count as an alternative.
    assert serving_ids(table(endpoint(1, serving=False), gone)) == {"t2"}


def test_unaffected_table_is_returned_unchanged() -> None:
    front = table(endpoint(1), endpoint(2, OTHER))
    assert probes.exclude_lost_peers(front, frozenset()) is front
    assert probes.exclude_lost_peers(front, frozenset({"192.0.2.99"})) is front


def test_probe_size_matches_largest_vxlan_packet() -> None:
    front = table(endpoint(1), endpoint(2, OTHER))
    assert probes.probe_sizes({"n1": front})["192.0.2.2"] + 28 == 1500
    wide = replace(front, mtu=8950)
    assert probes.probe_sizes({"n1": front, "n2": wide})["192.0.2.2"] + 28 == 9000
    encrypted = replace(front, mtu=1416, encrypted=True)  # what an underlay of 1500 bytes gets
    assert probes.probe_sizes({"n1": encrypted})["192.0.2.2"] + 28 == 1500
    assert "1500 bytes" in mtu_error_message("192.0.2.2", 1472)
    assert "1500 bytes" in mtu_error_message("fd00::2", 1452)


@pytest.mark.parametrize("offset", [0.06, 0.1, 0.14])
def test_a_peer_that_was_late_once_comes_to_share_the_others_tick(offset: float) -> None:
    peers = dict.fromkeys(PEERS, Peer(last_reply=100.15, last_probe=100.0))
    peers[PEERS[0]] = Peer(last_reply=100.15, last_probe=100.0 + offset)
    result = tick(DetectorState(peers), 100.0 + PROBE_INTERVAL, PEERS)
    assert sorted(result.keepalive) == list(PEERS)
    assert result.wake_at == pytest.approx(100.0 + 2 * PROBE_INTERVAL)
