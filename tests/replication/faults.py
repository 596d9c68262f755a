"""The faults of `tests.faults` that leave a machine running, for nodes with their own kernels.

Each lasts as long as its block. Each of `ALL` gets the cluster, its target, and the node of the other copy.
"""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from tests.replication.cluster import Cluster, Node, wait_for
from tests.uml import machine

DAEMON = "$(cat /run/daemon.pid)"
ENGINE = "$(cat /run/docker.pid)"


@contextmanager
def _between(node: Node, begin: str, end: str) -> Iterator[None]:
    node.run(begin)
    try:
        yield
    finally:
        node.run(end)


@contextmanager
def _dropping(cluster: Cluster, *matches: str) -> Iterator[None]:
    """Drop frames in the cluster's bridge, where the nodes cannot see or undo it."""

    def nft(text: str) -> None:
        command = [*cluster.enter, "nft", "-f", "-"]
        subprocess.run(command, input=text, text=True, env={"PATH": machine.PATH}, check=True)

    rules = "".join(f"{match} drop; " for match in matches)
    nft(f"table bridge faults {{ chain forward {{ type filter hook forward priority 0; {rules}}}; }}")
    try:
        yield
    finally:
        nft("delete table bridge faults")


def daemon_killed(cluster: Cluster, node: Node, peer: Node):
    return _between(node, f"touch /run/daemon.stopped; kill -KILL {DAEMON}", "rm /run/daemon.stopped")


def daemon_frozen(cluster: Cluster, node: Node, peer: Node):
    return _between(node, f"kill -STOP {DAEMON}", f"kill -CONT {DAEMON}")


@contextmanager
def engine_killed(cluster: Cluster, node: Node, peer: Node) -> Iterator[None]:
    with _between(node, f"touch /run/engine.stopped; kill -KILL {ENGINE}", "rm /run/engine.stopped"):
        yield
    wait_for(f"the Engine of {node}", lambda: node.run("docker info"))


def engine_frozen(cluster: Cluster, node: Node, peer: Node):
    return _between(node, f"kill -STOP {ENGINE}", f"kill -CONT {ENGINE}")


def copies_cut_apart(cluster: Cluster, node: Node, peer: Node):
    """Both still reach the third node."""
    ports = f'{{ "cluster-{node.name}", "cluster-{peer.name}" }}'
    return _dropping(cluster, f"iifname {ports} oifname {ports}")


def receives_nothing(cluster: Cluster, node: Node, peer: Node):
    return _dropping(cluster, f'oifname "cluster-{node.name}"')


def loses_packets(cluster: Cluster, node: Node, peer: Node):
    fifth = "numgen random mod 5 == 0"
    return _dropping(cluster, *(f'{side} "cluster-{node.name}" {fifth}' for side in ("iifname", "oifname")))


def clock_jumps(cluster: Cluster, node: Node, peer: Node):
    return _between(node, "date -s '1 hour'", "date -s '1 hour ago'")


def disk_full(cluster: Cluster, node: Node, peer: Node):
    fill = "for size in 64M 1M 4K; do while fallocate -l $size $(mktemp -p /var/lib/filler); do :; done; done"
    return _between(node, f"mkdir /var/lib/filler; {fill}", "rm -r /var/lib/filler")


def disk_hangs(node: Node):
    suspend = "dmsetup --noudevsync suspend --nolockfs --noflush disk"
    return _between(node, suspend, "dmsetup --noudevsync resume disk")


@contextmanager
def _until_reboot(node: Node, command: str) -> Iterator[None]:
    node.run(command)
    try:
        yield
    finally:
        node.power_off()
        node.boot()


def file_system_fails(node: Node):
    """Every access fails with EIO after EXT4_IOC_SHUTDOWN."""
    code = 'import fcntl, os; fcntl.ioctl(os.open("/var/lib", 0), 0x8004587D, bytes([2, 0, 0, 0]))'
    return _until_reboot(node, f"{sys.executable} -IS -c '{code}'")


def file_system_turns_read_only(node: Node):
    error = "echo test >/sys/fs/ext4/dm-0/trigger_fs_error"
    return _until_reboot(node, f"mount -o remount,errors=remount-ro /var/lib && {error}")


def damage_volume(primary: Node, request: str) -> None:
    """Run a debugfs request on the node's only replicated volume, and have the kernel record an error."""
    device, directory = primary.run("grep -m1 ^/dev/drbd /proc/mounts").split()[:2]
    primary.run(f"fsfreeze -f {directory} && debugfs -w -R '{request}' {device} && fsfreeze -u {directory}")
    primary.run("echo test | tee /sys/fs/ext4/drbd*/trigger_fs_error")


ALL = (
    daemon_killed,
    daemon_frozen,
    engine_killed,
    engine_frozen,
    copies_cut_apart,
    receives_nothing,
    loses_packets,
    clock_jumps,
    disk_full,
)
