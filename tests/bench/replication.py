"""A replicated volume beside a plain one and DRBD set up by hand, and a node that runs out of memory with each.

python -m tests.bench.replication [--seconds 8] [--rounds 3] [--write]        (as root)

It runs on two nodes in User-mode Linux, whose disks and network are slow. Only the ratios carry over.
"""

import argparse
import re
import shlex
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from swarmpy.features.replication.adapter import writeback
from tests import postgres
from tests.bench.results import OURS, Samples, table
from tests.replication import drive
from tests.replication.cluster import CommandError, Node, cluster, on_each, wait_for
from tests.report import Report, add_write_option

PLAIN = "plain volume"
ON_FILE = "DRBD by hand, on a file"
ON_DISK = "DRBD by hand, on a disk"
DIRECTORIES = {PLAIN: "/media/plain", ON_FILE: "/media/file", ON_DISK: "/media/disk", OURS: "/media/ours"}
FDATASYNC = """
import os, sys, time
file = os.open(sys.argv[1] + "/sync", os.O_RDWR | os.O_CREAT)
os.write(file, bytes(8192))
os.fsync(file)
end, count = time.monotonic() + float(sys.argv[2]), 0
while time.monotonic() < end:
    os.pwrite(file, bytes(8192), 0)
    os.fdatasync(file)
    count += 1
print(count / float(sys.argv[2]))
"""
WRITER = """
import os, sys, time
open("/proc/self/oom_score_adj", "w").write("-1000")
file = os.open(sys.argv[1] + "/dirty", os.O_RDWR | os.O_CREAT)
longest, block = 0, os.urandom(1 << 20)
while not os.path.exists("/run/stop"):
    started = time.monotonic()
    for index in range(64):
        os.pwrite(file, block, index << 20)
    os.fsync(file)
    longest = max(longest, time.monotonic() - started)
print(longest)
"""
HOG = """
import mmap, sys, time
open("/proc/self/oom_score_adj", "w").write("1000")
spare, held, end = int(sys.argv[1]), [], float("inf")
while time.monotonic() < end:
    if int(open("/proc/meminfo").read().split("MemAvailable:")[1].split()[0]) >> 10 >= spare:
        held.append(mmap.mmap(-1, 1 << 20, mmap.MAP_PRIVATE | mmap.MAP_POPULATE))
    else:
        end = min(end, time.monotonic() + 10)
        time.sleep(0.05)
"""
PRESSURES = {"out of memory": 0, "with 16 MiB left for 10 s": 16}
"""The MiB that the hog leaves available. With some left, the kernel kills nothing and must reclaim."""
HANG_SECONDS = 120


def python(code: str, *arguments: object) -> str:
    return shlex.join([sys.executable, "-I", "-S", "-c", code, *map(str, arguments)])


def set_up_plain(node: Node) -> None:
    directory = node.run("docker volume inspect -f '{{.Mountpoint}}' $(docker volume create)").strip()
    node.run(f"mkdir {DIRECTORIES[PLAIN]} && mount --bind {directory} {DIRECTORIES[PLAIN]}")


def set_up_ours(first: Node, second: Node) -> None:
    second.drive(f"join:{second.address}:{first.address}")
    first.drive(
        f"join:{first.address}:{second.address}", "wait:connected", "initialize", "promote", "format", "mount"
    )
    directory = f"/var/lib/docker/volumes/{drive.VOLUME}/_data"
    first.run(f"mkdir {DIRECTORIES[OURS]} && mount --bind {directory} {DIRECTORIES[OURS]}")
    first.run(
        f"{sys.executable} -I -S {writeback.__file__} {directory} >/dev/null 2>&1 &"
    )  # as the daemon does


def set_up_by_hand(first: Node, second: Node, who: str, minor: int) -> None:
    """Use DRBD's defaults, with internal metadata."""
    on_file = "fallocate -l 512M /var/lib/by-hand && losetup -f --show --direct-io=on /var/lib/by-hand"
    for node, peer in ((first, second), (second, first)):
        disk = node.run(on_file).strip() if who == ON_FILE else "/dev/ubdb"
        node.run(
            f"drbdmeta --force {minor} v08 {disk} internal create-md && drbdsetup new-resource r{minor} && "
            f"drbdsetup new-minor r{minor} {minor} 0 && drbdsetup attach {minor} {disk} {disk} internal && "
            f"drbdsetup connect r{minor} {node.address}:{7800 + minor} {peer.address}:{7800 + minor} --protocol=C"
        )
    wait_for("the connection", lambda: "Connected" in first.run(f"drbdsetup cstate {minor}"))
    first.run(
        f"drbdsetup new-current-uuid {minor} --clear-bitmap && drbdsetup primary {minor} && "
        f"mkfs.ext4 -q -T default -E nodiscard,lazy_itable_init=0 /dev/drbd{minor} && "
        f"mkdir {DIRECTORIES[who]} && mount /dev/drbd{minor} {DIRECTORIES[who]}"
    )


def as_postgres(node: Node, script: str) -> str:
    user = "setpriv --reuid=postgres --regid=postgres --clear-groups"
    return node.run(
        f"cd /; PATH={postgres.installation()}/bin:$PATH {user} sh -ec {shlex.quote(script)}", 300
    )


def with_server(directory: str, command: str) -> str:
    control = f"pg_ctl -s -w -D {directory}/db -l /dev/null"
    return f"{control} -o '-k /dev/shm' start; {command}; {control} stop"


def measure_speed(node: Node, seconds: int, rounds: int) -> Samples:
    samples = Samples()
    template = "/media/template"
    node.run(f"install -d -o postgres {template}")
    as_postgres(node, f"initdb -N {template}/db; " + with_server(template, "pgbench -h /dev/shm -iq -s 4"))
    for directory in DIRECTORIES.values():
        node.run(f"cp -a {template}/db {directory} && sync")
    node.run(f"rm -r {template}")
    for _ in range(rounds):
        for who, directory in DIRECTORIES.items():
            samples.add(
                "fdatasync of 8 KiB (1/s)", who, float(node.run(python(FDATASYNC, directory, seconds / 4)))
            )
            for case, option in (("4 clients", ""), ("a connection for each transaction", "-C")):
                command = f"pgbench -h /dev/shm -n -c 4 {option} -T {seconds}"
                output = as_postgres(node, with_server(directory, command))
                samples.add(f"pgbench, {case} (1/s)", who, float(re.findall(r"tps = (\S+)", output)[0]))
    return samples


def exhaust_memory(samples: Samples, who: str, writer: Node, victim: Node, rounds: int) -> None:
    """Have a process on `victim` take its memory, while `writer` writes."""
    for pressure, spare in [*PRESSURES.items()] * rounds:
        case = f"{'own' if victim is writer else 'other'} node {pressure}"
        writer.run("rm -f /run/stop")
        with ThreadPoolExecutor() as pool:
            writing = pool.submit(writer.run, python(WRITER, DIRECTORIES[who]), 2 * HANG_SECONDS)
            try:
                status = victim.run(f"sleep 1; {python(HOG, spare)}; echo $?", HANG_SECONDS)
                assert status == "137\n" or (spare and status == "0\n"), status
                writer.run("touch /run/stop")
                longest = float(writing.result())
            except CommandError as error:
                for node in dict.fromkeys((writer, victim)):
                    print((node.directory / "console.log").read_text(errors="replace")[-6000:])
                    print(node.describe())
                raise SystemExit(f"{who}: a node hangs, {case}: {error}") from None
        samples.add(f"{case}: longest write and fsync of 64 MiB (s)", who, longest)


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.replication", description=__doc__.splitlines()[0]
    )
    parser.add_argument("--seconds", type=int, default=8)
    parser.add_argument("--rounds", type=int, default=3)
    add_write_option(parser)
    options = parser.parse_args()
    memory = Samples()
    with (
        Report("tests.bench.replication", write=options.write) as report,
        tempfile.TemporaryDirectory(prefix="swarmpy-bench-") as directory,
        cluster(Path(directory)) as machines,
    ):
        first, second, _ = machines.nodes
        on_each((first, second), Node.boot)
        set_up_plain(first)
        exhaust_memory(memory, PLAIN, first, first, options.rounds)
        set_up_ours(first, second)
        for victim in (first, second):
            exhaust_memory(memory, OURS, first, victim, options.rounds)
        set_up_by_hand(first, second, ON_FILE, 1)
        set_up_by_hand(first, second, ON_DISK, 2)
        speed = measure_speed(first, options.seconds, options.rounds)
        print(*table(memory.figures), sep="\n")
        report.add(*table(speed.figures, ON_FILE))


if __name__ == "__main__":
    main()
