"""Fault cases for processes, nodes, networks and identities. Each injects a fault and then undoes it."""

import shutil
import time
from collections.abc import Callable
from dataclasses import dataclass

from swarmpy.lab import lab as labs
from tests.faults.evidence import frames_lost
from tests.faults.harness import MAX_DOWNTIME, STEADY, WAIT_TIMEOUT, Harness


@dataclass(frozen=True, slots=True)
class Case:
    """A fault case.

    - `keeps`: no container may be restarted, removed or created, and no request to the published port may
      fail.
    - `serves`: no request to the site may fail. By default, the same as `keeps`.
    - `keeps_database`: the database may not be restarted, even if its node is marked down.
    - `weight`: runs per campaign round.
    - `needs`: programs required on this host.
    - `kills`: daemons, Engines or nodes killed, excluding setup.
    """

    name: str
    family: str
    play: Callable[[Harness], None]
    keeps: bool
    weight: int
    needs: tuple[str, ...]
    kills: int
    serves: bool = False
    keeps_database: bool = False


CASES: dict[str, Case] = {}


def case(
    name: str,
    family: str,
    *,
    keeps: bool = False,
    weight: int = 1,
    needs: tuple[str, ...] = (),
    kills: int = 0,
    serves: bool | None = None,
    keeps_database: bool = False,
) -> Callable[[Callable[[Harness], None]], Callable[[Harness], None]]:
    """Register a case."""

    def register(play: Callable[[Harness], None]) -> Callable[[Harness], None]:
        must_serve = keeps if serves is None else serves
        CASES[name] = Case(name, family, play, keeps, weight, needs, kills, must_serve, keeps_database)
        return play

    return register


# ---------------------------------------------------------------- processes and nodes


def _daemons(field: Harness, *names: str) -> None:
    field.kill(names, "daemon")
    field.await_write()
    field.nap(0, 0.3)
    field.start(names, "daemon")


@case("daemon-leader", "kill -9 of daemons", keeps=True, weight=5, kills=1)
def daemon_leader(field: Harness) -> None:
    _daemons(field, field.leader())


@case("daemon-follower", "kill -9 of daemons", keeps=True, kills=1)
def daemon_follower(field: Harness) -> None:
    _daemons(field, field.follower())


@case("daemon-worker", "kill -9 of daemons", keeps=True, kills=1)
def daemon_worker(field: Harness) -> None:
    _daemons(field, field.worker())


@case("daemon-leader-and-workers", "kill -9 of daemons", keeps=True, weight=3, kills=3)
def daemon_leader_and_workers(field: Harness) -> None:
    _daemons(field, field.leader(), *field.cluster.workers)


@case("daemon-all", "kill -9 of daemons", keeps=True, weight=3, kills=5)
def daemon_all(field: Harness) -> None:
    field.kill(field.members, "daemon")
    field.start(field.members, "daemon")
    field.await_write("from starting them to the first write", field.mended_at)


@case("daemon-slow", "kill -9 of daemons", keeps=True, kills=1)
def daemon_slow(field: Harness) -> None:
    """The daemon stays down for longer than the heartbeat timeout."""
    name = field.rng.choice(field.members)
    field.kill([name], "daemon")
    field.nap(4.6, 5)
    down = field.rows()[name]["Status"]["State"] == "down"
    if down and time.monotonic() - field.struck_at < MAX_DOWNTIME:  # a later response is inconclusive
        field.problems.append(f"{name} is down, though its machine answers")
    field.start([name], "daemon")
    field.await_write()


@case("daemon-restarts", "restarts, one node after the other", keeps=True)
def daemon_restarts(field: Harness) -> None:
    """Restart every daemon gracefully, one at a time."""
    for name in field.rng.sample(field.members, len(field.members)):
        field.strike(name)
        field.restart(name)
        field.count("daemons restarted")
        field.await_write()


@case("engine", "kill -9 of Engines", keeps=True, weight=2, kills=1)
def engine(field: Harness) -> None:
    name = field.rng.choice(field.members)
    field.kill([name], "engine")
    field.nap(0, 2)
    field.start([name], "engine")
    field.await_write()


@case("engine-slow", "kill -9 of Engines", keeps=True, kills=1)
def engine_slow(field: Harness) -> None:
    """The Engine of one of the site's replicas is away for 10 s, as in a package upgrade."""
    name = field.rng.choice([name for name, found in field.containers([STEADY]).items() if found])
    field.kill([name], "engine")
    time.sleep(10)
    field.start([name], "engine")
    field.await_write()


def _node(field: Harness, name: str) -> None:
    field.settle(name)
    field.kill([name], "node")
    field.await_write()
    field.await_elsewhere(name)
    field.start([name], "node")


@case("node-leader", "whole machines killed", kills=1)
def node_leader(field: Harness) -> None:
    _node(field, field.leader())


@case("node-follower", "whole machines killed", kills=1)
def node_follower(field: Harness) -> None:
    _node(field, field.follower())


@case("node-worker", "whole machines killed", weight=2, kills=1)
def node_worker(field: Harness) -> None:
    _node(field, field.worker())


@case("node-all", "whole machines killed", kills=5)
def node_all(field: Harness) -> None:
    field.kill(field.members, "node")
    field.start(field.members, "node")  # each is ready once there is a leader
    field.await_write("from starting them to the first write", field.mended_at)


def _frozen(field: Harness, name: str, least: float, most: float) -> None:
    field.strike(name)
    field.freeze(name)
    try:
        field.nap(least, most)
        field.await_write()
    finally:
        field.thaw(name)
    field.count("daemons stopped and continued")


@case("stop-leader", "daemons stopped and continued", keeps=True)
def stop_leader(field: Harness) -> None:
    _frozen(field, field.leader(), 0.2, 2)


@case("stop-follower", "daemons stopped and continued", keeps=True)
def stop_follower(field: Harness) -> None:
    _frozen(field, field.follower(), 0.2, 2)


@case("stop-worker", "daemons stopped and continued", keeps=True)
def stop_worker(field: Harness) -> None:
    _frozen(field, field.worker(), 0.2, 2)


@case("stop-long", "daemons stopped and continued")
def stop_long(field: Harness) -> None:
    """Stop the daemon until its node is marked down, although it answers TCP probes."""
    _frozen(field, field.rng.choice(field.members), 11, 15)


@case("stop-database", "daemons stopped and continued", serves=True, keeps_database=True)
def stop_database(field: Harness) -> None:
    """Stop the daemon of the database's node for 15 s. A replica of the site runs there too."""
    name = field.database_node()
    field.settle(name)
    _frozen(field, name, 15, 15)


@case("stop-engine", "Engines stopped and continued", keeps=True, serves=False)
def stop_engine(field: Harness) -> None:
    """The Engine is unresponsive but loses no state. The first DNS queries wait for their clients' retry."""
    name = field.rng.choice(field.members)
    node = field.lab.node(name)
    field.strike(name)
    labs.freeze(field.lab, node, "engine")
    try:
        field.nap(2, 10)
        field.await_write()
    finally:
        field.repair()
        labs.thaw(field.lab, node, "engine")
    field.count("Engines stopped and continued")


# ---------------------------------------------------------------- network


def _cut(
    field: Harness,
    near: list[str],
    far: list[str],
    *,
    one_way: bool = False,
    seconds: tuple[float, float] = (1, 6),
) -> None:
    with frames_lost(field):
        field.cut(near, far, one_way=one_way)
        field.strike(*near)  # only now: writes may be acknowledged while the partition is set up
        field.nap(*seconds)
        field.await_write()
    field.heal()
    field.count("partitions")


@case("cut-leader", "partitions")
def cut_leader(field: Harness) -> None:
    """Isolate the leader."""
    _cut(field, [field.leader()], [])


@case("cut-minority", "partitions")
def cut_minority(field: Harness) -> None:
    """Partition the leader and a worker from the rest."""
    _cut(field, [field.leader(), field.worker()], [])


@case("cut-follower", "partitions")
def cut_follower(field: Harness) -> None:
    _cut(field, [field.follower()], [])


@case("cut-database", "partitions", keeps_database=True)
def cut_database(field: Harness) -> None:
    """Isolate the database's node for 7 s, so that it is marked down."""
    _cut(field, [field.database_node()], [], seconds=(7, 7))


@case("cut-bridge", "partitions")
def cut_bridge(field: Harness) -> None:
    """Partition the leader from one manager. The third manager reaches both."""
    _cut(field, [field.leader()], [field.follower()])


@case("cut-workers", "partitions")
def cut_workers(field: Harness) -> None:
    """Partition both workers until they are marked down."""
    field.settle(field.cluster.workers[0])
    field.strike(*field.cluster.workers)
    with frames_lost(field):
        field.cut(field.cluster.workers)
        field.await_elsewhere(field.cluster.workers[0])
        field.await_write()
    field.heal()
    field.count("partitions")


@case("cut-all", "partitions")
def cut_all(field: Harness) -> None:
    """Isolate every node, so that there is no leader and no write succeeds."""
    field.strike(*field.members)
    with frames_lost(field):
        for name in field.members:
            field.cut([name], field.others(name))
        field.nap(2, 5)
    field.heal()
    field.count("partitions")
    field.await_write("first write after the cables are mended", field.mended_at)


@case("cut-deaf", "one-way partitions")
def cut_deaf(field: Harness) -> None:
    """The leader can send but not receive."""
    leader = field.leader()
    _cut(field, field.others(leader), [leader], one_way=True)


@case("cut-dumb", "one-way partitions")
def cut_dumb(field: Harness) -> None:
    """The leader can receive but not send."""
    leader = field.leader()
    _cut(field, [leader], field.others(leader), one_way=True)


@case("cut-one-way-bridge", "one-way partitions")
def cut_one_way_bridge(field: Harness) -> None:
    """One manager receives nothing from the leader."""
    _cut(field, [field.leader()], [field.follower()], one_way=True)


def _lossy(field: Harness, percent: float, seconds: float) -> None:
    field.strike(field.rng.choice(field.members))
    try:
        with frames_lost(field):
            labs.set_packet_loss(field.lab, field.members, percent)
            if percent <= 5:
                field.watch(seconds, lambda: _all_ready(field), "every node is ready")
            else:
                field.nap(seconds, seconds)
            field.await_write()
    finally:
        field.heal()


def _all_ready(field: Harness) -> bool:
    return all(row["Status"]["State"] == "ready" for row in field.rows().values())


@case("loss-5", "packet loss", keeps=False)
def loss_5(field: Harness) -> None:
    """With 5% frame loss on each link, no node may be marked down."""
    _lossy(field, 2.5, 10)


@case("loss-20", "packet loss")
def loss_20(field: Harness) -> None:
    _lossy(field, 10, 8)


# ---------------------------------------------------------------- identities


def _steal(field: Harness, thief: str, owner: str) -> None:
    """Run `thief`'s daemon with a copy of `owner`'s state directory while `owner` keeps running."""
    state, kept = field.home(thief), field.home(thief).with_name("kept")
    field.end(thief)
    kept.mkdir()
    _move(state, kept)
    try:
        skipped = shutil.ignore_patterns("restic", "*.sock")
        shutil.copytree(field.home(owner), state, dirs_exist_ok=True, ignore=skipped)
        field.strike(owner, thief)
        field.start([thief], "daemon", joins=False)
        field.count("identities stolen")
        field.nap(4, 8)
        field.await_write()
        field.end(thief)
    finally:
        _empty(state)
        _move(kept, state)
        kept.rmdir()
    field.start([thief], "daemon")


def _move(source, target) -> None:
    for entry in list(source.iterdir()):
        shutil.move(str(entry), str(target / entry.name))


def _empty(directory) -> None:
    for entry in list(directory.iterdir()):
        shutil.rmtree(entry) if entry.is_dir() else entry.unlink()


@case("stolen-worker", "stolen identities")
def stolen_worker(field: Harness) -> None:
    thief, owner = field.rng.sample(field.cluster.workers, 2)
    _steal(field, thief, owner)


@case("stolen-manager", "stolen identities")
def stolen_manager(field: Harness) -> None:
    """Run a worker with a copy of a manager's state, including its journal and Raft member ID."""
    _steal(field, field.worker(), field.follower())


__all__ = ["CASES", "WAIT_TIMEOUT", "Case", "case"]
