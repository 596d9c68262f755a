"""Fault cases for full, slow, failing and corrupt disks, and for clock jumps."""

import random
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import docker

from swarmpy.dns_standby import SOCKET
from swarmpy.lab import lab as labs
from swarmpy.lab import nodes
from swarmpy.pki.encryption import KEY_FILE
from tests.e2e.cluster import wait_until
from tests.faults.cases import case
from tests.faults.evidence import assert_syncs_hit, clock_offset
from tests.faults.harness import WAIT_TIMEOUT, Harness, with_undo

STATE = "/var/lib/swarmpy"
SMALL_DISK = "/run/small"
HEADROOM_MB = 6
"""Megabytes on the small disk beyond twice the node's state. Each start rewrites the journal."""
FAKETIME = "*/faketime/libfaketimeMT.so.1"
"""Glob below /usr/lib that matches any architecture."""


def _run_on(field: Harness, name: str, script: str) -> str:
    done = labs.run_on_node(field.lab, name, ["sh", "-ec", script])
    assert done.returncode == 0, f"{name}: {script}: {done.stderr}"
    return done.stdout


@contextmanager
def small_disk(field: Harness, name: str) -> Iterator[None]:
    """Move the node's state to a separate file system of a few megabytes.

    The standby DNS server's socket is mounted there, because a copy would cut the daemon off from it.
    A node that has served no DNS has none.
    """
    field.end(name)
    kept = int(_run_on(field, name, f"du -sm {STATE}").split()[0])
    _run_on(field, name, f"mkdir {SMALL_DISK} && mount -t tmpfs -o size={2 * kept + HEADROOM_MB}m small {SMALL_DISK}"
        f" && cp -a {STATE}/. {SMALL_DISK}/"
        f" && if [ -e {STATE}/{SOCKET} ]; then mount --bind {STATE}/{SOCKET} {SMALL_DISK}/{SOCKET}; fi"
        f" && mount --rbind {SMALL_DISK} {STATE} && mount --make-rprivate {STATE}")  # fmt: skip

    def leave() -> None:
        if nodes.find_program(field.lab, field.lab.node(name), "daemon") is not None:
            field.end(name)
        _run_on(field, name, f"umount -l {STATE}"
            f" && if mountpoint -q {SMALL_DISK}/{SOCKET}; then umount -l {SMALL_DISK}/{SOCKET}; fi"
            f" && rm -f {SMALL_DISK}/ballast {SMALL_DISK}/{SOCKET}"
            f" && find {STATE} -mindepth 1 ! -name {SOCKET} -delete"
            f" && cp -a {SMALL_DISK}/. {STATE}/ && umount -l {SMALL_DISK} && rmdir {SMALL_DISK}")  # fmt: skip
        field.start([name], "daemon")

    with with_undo(leave):
        field.start([name], "daemon")
        wait_until(field.whole, WAIT_TIMEOUT, f"{name} runs on a small disk")
        yield


def _fill(field: Harness, name: str) -> None:
    _run_on(field, name, f"dd if=/dev/zero of={SMALL_DISK}/ballast bs=4096 2>/dev/null || true")


def _reports_error(field: Harness, name: str, *words: str) -> bool:
    """Return whether the node reports an error that contains one of `words`."""
    said = field.info(name)
    return said["LocalNodeState"] == "error" and any(word in said["Error"] for word in words)


def _full(field: Harness, name: str, *, leads: bool) -> None:
    with small_disk(field, name):
        if leads:
            field.lead(name)
        field.strike(name)
        _fill(field, name)
        wait_until(
            lambda: _reports_error(field, name, "disk is full"),
            WAIT_TIMEOUT,
            f"{name} says that its disk is full",
        )
        field.await_write(since=time.monotonic())
        # The journal's last page may fit a few more writes, so measure the longest pause.
        field.figures["next write"] = field.recorder.longest_pause(field.struck_at)
        field.nap(0, 3)
        field.repair()
        _run_on(field, name, f"rm {SMALL_DISK}/ballast")
        wait_until(
            lambda: field.info(name)["LocalNodeState"] == "active", WAIT_TIMEOUT, f"{name} goes on with room"
        )
        field.figures["room to recovery"] = time.monotonic() - field.mended_at
        wait_until(field.whole, WAIT_TIMEOUT, "the cluster is whole")
        field.count("disks filled")


@case("disk-full-leader", "full disks", keeps=True)
def disk_full_leader(field: Harness) -> None:
    _full(field, field.leader(), leads=True)


@case("disk-full-follower", "full disks", keeps=True)
def disk_full_follower(field: Harness) -> None:
    _full(field, field.follower(), leads=False)


@contextmanager
def traced(field: Harness, name: str, injection: str) -> Iterator[None]:
    """Inject `injection` into the daemon's sync calls with strace."""
    notes = field.lab.folder / "strace"
    process = nodes.find_program(field.lab, field.lab.node(name), "daemon")
    assert process is not None
    command = ["strace", "-f", "-qq", "-p", str(process.pid), "-o", str(notes)]
    command += ["-e", "trace=fdatasync,fsync", "-e", f"inject=fdatasync,fsync:{injection}"]
    tracer = subprocess.Popen(command, stdin=subprocess.DEVNULL)
    try:
        wait_until(lambda: _traced(process.pid), 10, "the daemon is traced")
        yield
    finally:
        field.repair()
        tracer.send_signal(signal.SIGINT)
        tracer.wait(20)
    assert_syncs_hit(field, notes)


def _traced(pid: int) -> bool:
    return "TracerPid:\t0\n" not in Path(f"/proc/{pid}/status").read_text()


def _slow(field: Harness, name: str) -> None:
    milliseconds = field.rng.choice([100, 500, 2000])
    with traced(field, name, f"delay_enter={1000 * milliseconds}"):
        field.strike(name)
        field.nap(4, 8)
        field.await_write()
    field.count("disks slowed down")


@case("disk-slow-leader", "slow disks", keeps=True, needs=("strace",))
def disk_slow_leader(field: Harness) -> None:
    """Each sync takes 0.1, 0.5 or 2 seconds."""
    _slow(field, field.leader())


@case("disk-slow-follower", "slow disks", keeps=True, needs=("strace",))
def disk_slow_follower(field: Harness) -> None:
    _slow(field, field.follower())


@case("disk-fails", "failing disks", keeps=True, needs=("strace",))
def disk_fails(field: Harness) -> None:
    """The leader's syncs fail with EIO."""
    name = field.leader()
    with traced(field, name, "error=EIO"):
        field.strike(name)
        wait_until(
            lambda: _reports_error(field, name, "disk failed"),
            WAIT_TIMEOUT,
            f"{name} says that its disk failed",
        )
        field.await_write()
    wait_until(lambda: field.info(name)["LocalNodeState"] == "active", WAIT_TIMEOUT, f"{name} goes on")
    field.figures["mended to recovery"] = time.monotonic() - field.mended_at
    field.count("disks failed")


# ---------------------------------------------------------------- corruption


def damage(data: bytes, rng: random.Random) -> bytes:
    """Flip a bit or zero a range in the first half of `data`.

    This spares a journal's last write, where corruption cannot be distinguished from a torn write.
    """
    spoilt = bytearray(data)
    place = rng.randrange(len(data) // 2)
    if rng.random() < 0.5 or not any(data[place : place + 512]):
        spoilt[place] ^= 1 << rng.randrange(8)
    else:
        spoilt[place : min(place + 512, len(data) // 2 + 1)] = bytes(
            min(place + 512, len(data) // 2 + 1) - place
        )
    return bytes(spoilt)


def _corrupt_newest(field: Harness, name: str, pattern: str) -> tuple[Path, bytes]:
    """Corrupt the newest file that matches `pattern`. Return its path and original content."""
    path = max(field.home(name).glob(pattern))
    whole = path.read_bytes()
    path.write_bytes(damage(whole, field.rng))
    return path, whole


def _corrupt(field: Harness, pattern: str, *, works: bool = True) -> None:
    """Corrupt a file of a stopped follower, which must then report an error, and recover once it is restored.

    `works` is whether its agent keeps running.
    """
    name = field.follower()
    field.kill([name], "daemon")
    path, whole = _corrupt_newest(field, name, pattern)
    field.start([name], "daemon", joins=works)
    wait_until(
        lambda: field.info(name)["LocalNodeState"] == "error", 20, f"{name} notices damage in {path.name}"
    )
    field.await_write()
    field.nap(0, 2)
    field.end(name)
    path.write_bytes(whole)
    field.start([name], "daemon")
    field.count("files damaged")


@case("damaged-journal", "damaged files", keeps=True)
def damaged_journal(field: Harness) -> None:
    _corrupt(field, "raft/journal/*.log")


@case("damaged-key", "damaged files")
def damaged_key(field: Harness) -> None:
    """Without its identity or node record, a node runs nothing, not even its agent, and is marked down."""
    _corrupt(field, "pki/identity.sealed", works=False)


@case("damaged-data-key", "damaged files")
def damaged_data_key(field: Harness) -> None:
    """Corrupt the key that encrypts all the others."""
    _corrupt(field, KEY_FILE, works=False)


@case("damaged-record", "damaged files")
def damaged_record(field: Harness) -> None:
    _corrupt(field, "node.json", works=False)


@case("damaged-snapshot", "damaged files", keeps=True)
def damaged_snapshot(field: Harness) -> None:
    """Force a snapshot with large writes if there is none yet, then corrupt it."""
    client = docker.APIClient(base_url=field.cluster.socket(field.follower(), "SWARMPY_HOST"), timeout=60)

    def there() -> bool:
        if all(any(field.home(name).glob("raft/snapshot/*.img")) for name in field.cluster.managers):
            return True
        made = client.create_service(nothing, "ballast", {"weight": "x" * 200_000}, mode)
        client.remove_service(made["ID"])
        return False

    nothing = docker.types.TaskTemplate(docker.types.ContainerSpec("registry:5000/web:1"))
    mode = docker.types.ServiceMode("replicated", replicas=0)
    with closing(client):
        wait_until(there, 4 * WAIT_TIMEOUT, "each manager has a snapshot")
    _corrupt(field, "raft/snapshot/*.img")


@case("damaged-journal-new-seat", "damaged files", keeps=True)
def damaged_journal_new_member(field: Harness) -> None:
    """Recover without a backup of the file, by demoting and promoting the node."""
    name = field.follower()
    field.kill([name], "daemon")
    _corrupt_newest(field, name, "raft/journal/*.log")
    field.start([name], "daemon")
    wait_until(
        lambda: field.info(name)["LocalNodeState"] == "error", 20, f"{name} notices damage in its journal"
    )
    other = field.rng.choice([manager for manager in field.cluster.managers if manager != name])
    field.repair()
    field.cluster.swarmpy("node", "demote", name, node=other)
    wait_until(lambda: not field.info(name)["ControlAvailable"] and not field.info(name)["Error"], WAIT_TIMEOUT,
          f"{name} is a worker")  # fmt: skip
    field.cluster.swarmpy("node", "promote", name, node=other)
    wait_until(lambda: field.info(name)["ControlAvailable"], WAIT_TIMEOUT, f"{name} is a manager again")
    field.await_write()
    field.count("files damaged")


@case("damaged-agent", "damaged files", keeps=True)
def damaged_agent(field: Harness) -> None:
    """The agent's files are only a cache: containers are identified by their labels."""
    name = field.rng.choice(field.members)
    field.kill([name], "daemon")
    for pattern in ("agent/tasks", "agent/networks"):
        if any(field.home(name).glob(pattern)):
            _corrupt_newest(field, name, pattern)
            field.count("files damaged")
    field.start([name], "daemon")
    field.await_write()


# ---------------------------------------------------------------- clocks


@case("clock", "clocks that jump", keeps=True, needs=("faketime",))
def clock(field: Harness) -> None:
    """Step the clocks of the leader and another node by up to an hour in either direction, then restore them.

    This uses libfaketime, because namespaces cannot offset the wall clock.
    """
    library = next(Path("/usr/lib").glob(FAKETIME))
    leader = field.leader()
    names = [field.rng.choice(field.others(leader)), leader]
    times = {name: field.home(name).with_name("clock") for name in names}

    def back() -> None:
        for name in names:
            field.restart_daemon(name)

    with with_undo(back):
        for name in names:
            _set(times[name], 0)
            field.end(name)
            under = ["env", f"LD_PRELOAD={library}", f"FAKETIME_TIMESTAMP_FILE={times[name]}"]
            # Read the file at most once a second; reading it on every clock call would stall the daemon.
            under += ["FAKETIME_CACHE_DURATION=1", "FAKETIME_DONT_FAKE_MONOTONIC=1", "NO_FAKE_STAT=1"]
            field.start([name], "daemon", under=under)
            wait_until(field.whole, WAIT_TIMEOUT, f"{name} runs with a clock of its own")
        # The restart has moved leadership. Force an election: a handover may never choose one of these nodes.
        while field.leader() not in names:
            field.restart_daemon(field.leader())
            wait_until(field.whole, WAIT_TIMEOUT, "the cluster is whole")
        leader = field.leader()
        _move_clocks(field, times, field.rng.choice([-3500, -300, 300, 3600]))
        field.strike(*names)
        field.await_write()
        calm = "the same leader, the cluster whole"
        field.watch(4, lambda: field.leader() == leader and field.whole(), calm)
        _move_clocks(field, times, 0)
        field.watch(2, lambda: field.leader() == leader and field.whole(), calm)
        field.count("clocks moved", len(names))


def _move_clocks(field: Harness, times: dict[str, Path], seconds: int) -> None:
    """Set the clock offsets and wait until each daemon reports the new time."""
    for path in times.values():
        _set(path, seconds)
    wait_until(
        lambda: all(abs(clock_offset(field, name) - seconds) < 5 for name in times), 20, "the clocks move"
    )


def _set(path: Path, seconds: int) -> None:
    aside = path.with_suffix(".new")
    aside.write_text(f"{seconds:+d}\n")
    aside.rename(path)
