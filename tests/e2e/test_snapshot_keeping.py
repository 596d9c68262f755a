"""With default settings, a snapshot is there when it is needed: on a small disk, and after nodes have gone."""

import json
import os
import pty
import re
import shlex
import subprocess
import time

import pytest

from tests.e2e.cluster import wait_until
from tests.e2e.images import log, state_dir
from tests.e2e.private_labs import new_lab
from tests.e2e.small_disks import move_to_small_disk

pytestmark = [pytest.mark.lab, pytest.mark.restic, pytest.mark.full, pytest.mark.timeout(600)]

DISK = 1200
"""MiB. On a much smaller one, the temporary files of an upload would decide."""


def start(cluster, name, node, *flags):
    mount = f"--mount=src={name},dst=/data"
    cluster.create(name, f"--constraint=node.hostname=={node}", mount, "--stop-signal=KILL", *flags)
    cluster.wait_running(name, 1, seconds=90)


def shell(cluster, service, script, **options):
    return cluster.swarmpy("exec", service, "sh", "-c", script, **options).stdout


def fill(cluster, service, percent, name="file"):
    """Write a file with that part of the small disk, and return its digest."""
    size = int(DISK * percent / 100 * 2**20)
    return shell(cluster, service, f"head -c {size} /dev/urandom >/data/{name}; sha256sum /data/{name}")


def used_percent(cluster):
    return int(shell(cluster, "db", "df /data | tail -n 1").split()[4].rstrip("%"))


def occupy(cluster, percent, name="other"):
    """Fill the small disk up to that percentage, not counting the local copies, which give way first."""
    cluster.exec_on("m1", "sh", "-c", "rm -rf /var/lib/docker/volumes/*/swarmpy-copy")
    length = DISK * (percent - used_percent(cluster)) // 100
    cluster.exec_on("m1", "fallocate", f"--length={length}M", f"/run/small/{name}")


def wait_for_data(cluster, service, digest, **options):
    def has_data():
        return shell(cluster, service, "sha256sum /data/file", check=False, **options) == digest

    wait_until(has_data, 90, "the data")


def snapshot(cluster, **options):
    return cluster.swarmpy("snapshot", "create", "-q", seconds=180, **options).stdout.strip()


def problems(cluster):
    return json.loads(cluster.swarmpy("status", "--format=json", check=False).stdout)["problems"]


def on_terminal(cluster, *args, node):
    """Run the CLI with a terminal as its output, and return that."""
    reader, writer = pty.openpty()
    env = os.environ | {"SWARMPY_HOST": cluster.socket(node, "SWARMPY_HOST")}
    try:
        subprocess.run([*cluster.cli, *args], env=env, stdout=writer, check=True, timeout=120)
        return os.read(reader, 1 << 16).decode()
    finally:
        os.close(reader)
        os.close(writer)


def test_a_wipe_and_a_removal_on_a_small_disk_can_be_undone():
    def is_removed():
        removals.append(cluster.swarmpy("volume", "rm", "--force", "db", seconds=120, check=False))
        return not removals[-1].returncode

    removals = []
    with new_lab("wipe", workers=0) as cluster:
        move_to_small_disk(cluster, "m1", DISK)
        start(cluster, "db", "m1")
        digest = fill(cluster, "db", 22)
        good = snapshot(cluster)
        shell(cluster, "db", "rm /data/file")
        snapshot(cluster)
        fill(cluster, "db", 6)
        snapshot(cluster)
        cluster.swarmpy("snapshot", "restore", "--overwrite", f"--at={good}", "db", seconds=120)
        wait_for_data(cluster, "db", digest)

        cluster.swarmpy("service", "rm", "db")
        wait_until(is_removed, 60, "the volume is removed")
        snapshot(cluster)
        cluster.swarmpy(
            *shlex.split(re.search(r"swarmpy (snapshot restore .*)", removals[-1].stderr)[1]), seconds=120
        )
        start(cluster, "db", "m1")
        wait_for_data(cluster, "db", digest)
        assert not problems(cluster)


def test_the_middle_gives_way_and_a_volume_that_cannot_fit_is_a_problem():
    def kept():
        return cluster.swarmpy("snapshot", "ls", "--format={{.ID}} {{.Status}}").stdout

    def change_and_snapshot():
        fill(cluster, "db", 7)
        return snapshot(cluster)

    with new_lab("order", workers=0) as cluster:
        move_to_small_disk(cluster, "m1", DISK)
        start(cluster, "db", "m1")
        try:
            began = time.monotonic()
            taken = [change_and_snapshot(), change_and_snapshot()]
            first_gap = time.monotonic() - began
            taken.append(change_and_snapshot())
            time.sleep(first_gap)  # the snapshot that leaves the smallest gap goes, which must be the second
            taken.append(change_and_snapshot())
            assert [f"{key} complete" in kept() for key in taken] == [True, False, True, True]

            start(cluster, "huge", "m1", "--snapshot-command=true")
            fill(cluster, "huge", 28)
            assert not snapshot(cluster, check=False)
            (problem,) = problems(cluster)
            assert (problem["name"], problem["label"]) == ("huge", "No recent snapshot")
            assert "no room" in problem["detail"]
            assert "@127.0.0.1" not in problem["detail"]
            assert f"{taken[0]} complete" in kept(), "what cannot fit displaces nothing"
            cluster.swarmpy(*shlex.split(problem["fix"].rpartition("run: swarmpy ")[2]))
            snapshot(cluster)
            assert not problems(cluster)
        finally:
            print(cluster.swarmpy("status", check=False).stdout, kept(), shell(cluster, "db", "df /data"))
            print(*(line for line in log(cluster, "m1").splitlines() if "snapshot" in line), sep="\n")


def test_the_application_displaces_the_history_first_and_a_way_back_with_a_notification():
    with new_lab("application", workers=0) as cluster:
        move_to_small_disk(cluster, "m1", DISK)
        start(cluster, "db", "m1")
        for percent in (7, 7, 0):
            fill(cluster, "db", percent)
            snapshot(cluster)
        for step, reported in enumerate(([], ["Snapshot erased for disk space"])):
            occupy(cluster, 89, f"other{step}")
            wait_until(lambda: used_percent(cluster) < 85, 90, "a snapshot gives way")
            assert [one["label"] for one in problems(cluster) if one["kind"] == "snapshot"] == reported
        assert "db before it shrank by half" in str(problems(cluster))


def test_a_snapshot_that_the_threshold_refuses_gets_room_and_is_repeated():
    def health():
        return cluster.swarmpy("snapshot", "ls", "--volumes", "--format={{.ID}} {{.Status}}").stdout

    with new_lab("threshold", workers=0) as cluster:
        move_to_small_disk(cluster, "m1", DISK)
        start(cluster, "db", "m1", "--snapshot-command=true")
        for _ in range(3):
            fill(cluster, "db", 6)
            snapshot(cluster)
        occupy(cluster, 82)
        digest = fill(cluster, "db", 6)
        try:
            assert not snapshot(cluster, check=False)
            wait_until(lambda: "db ok" in health(), 120, "the snapshot is repeated")
        finally:
            print(*(line for line in log(cluster, "m1").splitlines() if "snapshot" in line), sep="\n")
        shell(cluster, "db", "rm /data/file")
        cluster.swarmpy("snapshot", "restore", "--overwrite", "db", seconds=120)
        wait_for_data(cluster, "db", digest)


def test_the_manager_that_survives_restores_a_volume():
    with new_lab("survivor", managers=3, workers=0) as cluster:
        start(cluster, "db", "m1")
        digest = fill(cluster, "db", 1)
        cluster.swarmpy("service", "update", "--constraint-rm=node.hostname==m1", "db", seconds=120)
        snapshot(cluster)
        assert all(list(state_dir(cluster, one).glob("snapshots/*/config")) for one in cluster.managers)
        for lost in ("m1", "m2"):
            cluster.kill(lost, "node")
        cluster.swarmpy("init", "--force-new-cluster", node="m3", seconds=120)
        wait_until(lambda: cluster.nodes("m3")["m1"]["Status"] == "Down", 90, "m1 is down")
        for lost in ("m1", "m2"):
            cluster.swarmpy("node", "demote", lost, node="m3")
            cluster.swarmpy("node", "rm", "--force", lost, node="m3")
        cluster.swarmpy("snapshot", "restore", "--from=m1", "db", node="m3", seconds=120)
        wait_for_data(cluster, "db", digest, node="m3")


def test_workers_hand_over_and_the_last_manager_shows_the_password():
    with new_lab("leaving", workers=2) as cluster:
        move_to_small_disk(cluster, "m1", DISK)
        start(cluster, "db", "m1")
        digest = fill(cluster, "db", 10)
        key = snapshot(cluster)
        shell(cluster, "db", "rm /data/file")
        occupy(cluster, 79)
        for worker in cluster.workers:
            cluster.swarmpy("node", "update", "--availability=drain", worker)
        cluster.swarmpy("leave", node="w1", seconds=120)
        refused = cluster.swarmpy("leave", node="w2", check=False, seconds=120)
        assert "only node w2 has the snapshots of db, and no other node has room" in refused.stderr

        cluster.exec_on("m1", "rm", "/run/small/other")
        cluster.swarmpy("node", "rm", "--force", "w2", seconds=120)
        cluster.swarmpy("node", "rm", "w1")
        cluster.swarmpy("snapshot", "restore", "--overwrite", f"--at={key}", "db", seconds=120)
        wait_for_data(cluster, "db", digest)

        password = cluster.swarmpy("snapshot", "password").stdout.strip()
        assert password in on_terminal(cluster, "leave", "--force", node="m1")
        address = cluster.exec_on("m1", "hostname", "-I").stdout.split()[0]
        shown = on_terminal(cluster, "init", f"--advertise-addr={address}", node="m1")
        assert cluster.swarmpy("snapshot", "password").stdout.strip() in shown


def test_the_listing_lacks_what_was_lost_with_dead_nodes():
    with new_lab("dead", workers=2) as cluster:
        start(cluster, "db", "m1")
        fill(cluster, "db", 1)
        key = snapshot(cluster)
        for worker in cluster.workers:
            cluster.kill(worker, "node")
        for worker in cluster.workers:
            wait_until(lambda one=worker: cluster.nodes()[one]["Status"] == "Down", 60, "it is down")
            cluster.swarmpy("node", "rm", worker)
        listing = cluster.swarmpy("snapshot", "ls", "--format={{.ID}} {{.Status}}").stdout
        assert f"{key} partial" in listing
        snapshot(cluster)
        assert not problems(cluster)
