"""The built-in repository, in labs in which nothing is configured."""

import re
import shlex

import pytest

from tests import restic_servers as servers
from tests.e2e.cluster import WEB_2, wait_until
from tests.e2e.images import state_dir
from tests.e2e.private_labs import new_lab

pytestmark = [pytest.mark.lab, pytest.mark.restic, pytest.mark.full, pytest.mark.timeout(600)]


def shell(cluster, script, service="db", **options):
    return cluster.swarmpy("exec", service, "sh", "-c", script, **options).stdout


def start_database(cluster, node):
    """Return the digest of its data. It is tied to the node only by its volume."""
    flags = "--mount=src=data,dst=/data", "--stop-signal=KILL", "--update-monitor=1s"
    cluster.create("db", f"--constraint=node.hostname=={node}", *flags)
    cluster.wait_running("db", 1, seconds=90)
    cluster.swarmpy("service", "update", f"--constraint-rm=node.hostname=={node}", "db", seconds=120)
    return shell(cluster, "head -c 20000000 /dev/urandom >/data/file; sha256sum /data/file")


def wait_for_data(cluster, digest, **options):
    wait_until(
        lambda: shell(cluster, "sha256sum /data/file", check=False, **options) == digest, 90, "the data"
    )


def files_of(cluster, node):
    return state_dir(cluster, node) / "snapshots"


def holders(cluster, pattern, among):
    return [node for node in among if list(files_of(cluster, node).glob(f"*/{pattern}/snapshots/*"))]


def lose(cluster, node):
    cluster.kill(node, "node")
    wait_until(lambda: cluster.nodes()[node]["Status"] == "Down", 60, f"{node} is down")


def check_without_restic(cluster, digest):
    with cluster.without_program("w1", "restic"):
        failed = cluster.swarmpy("snapshot", "create", check=False, seconds=120)
        assert (failed.returncode, "restic is not installed" in failed.stderr) == (1, True)
        assert "restic is not installed" in cluster.swarmpy("doctor", "--cluster", check=False).stdout
        release = cluster.swarmpy("service", "update", "--image", WEB_2, "db", seconds=120)
        assert "no snapshot was taken" not in release.stdout + release.stderr, "it has a local copy"
        wait_for_data(cluster, digest)


def test_missing_programs_mistakes_and_lost_workers():
    with new_lab("built-in", workers=3) as cluster:
        everyone = ["m1", "w1", "w2", "w3"]
        digest = start_database(cluster, "w1")
        assert not cluster.swarmpy("snapshot", "ls", "-q").stderr
        with cluster.without_program("m1", "rclone"):
            check_without_restic(cluster, digest)
            cluster.swarmpy("snapshot", "create", seconds=120)
        first = holders(cluster, "volumes/*/data/*", everyone)
        assert len(first) == 2
        assert "w1" not in first
        assert len(holders(cluster, ".", everyone)) == 2

        shell(cluster, "echo mistake >/data/file")
        cluster.swarmpy("snapshot", "restore", "--overwrite", "data", seconds=120)
        wait_for_data(cluster, digest)
        cluster.swarmpy("snapshot", "verify", seconds=120)

        holder = first[-1]
        lose(cluster, holder)
        cluster.swarmpy("node", "rm", holder)
        everyone.remove(holder)
        wait_until(lambda: len(holders(cluster, "volumes/*/data/*", everyone)) == 2, 60, "a new holder")
        wait_until(lambda: len(holders(cluster, ".", everyone)) == 2, 60, "the manifests on two nodes")
        digest = shell(cluster, "echo more >>/data/file; sha256sum /data/file")
        cluster.swarmpy("snapshot", "create", seconds=120)

        lose(cluster, "w1")
        advice = re.compile(r"swarmpy (snapshot restore [^'`\n]*)")
        wait_until(lambda: advice.search(cluster.swarmpy("explain", "db", check=False).stdout), 60, "advice")
        command = advice.search(cluster.swarmpy("explain", "db", check=False).stdout)[1]
        cluster.swarmpy(*shlex.split(command), seconds=120)
        wait_for_data(cluster, digest)


def test_another_repository_and_none(tmp_path):
    with new_lab("built-in", workers=0) as cluster:
        digest = start_database(cluster, "m1")
        cluster.swarmpy("snapshot", "create", seconds=120)
        assert "Snapshots on the same machine" in cluster.swarmpy("doctor", "--cluster", check=False).stdout
        earlier = cluster.swarmpy("snapshot", "ls", "--format={{.Time}}").stdout.split()[-1]
        shell(cluster, "echo later >/data/file")
        (tmp_path / "password").write_text(servers.PASSWORD)
        flags = f"--repo={tmp_path}/repository", f"--password-file={tmp_path}/password", "--force"
        cluster.swarmpy("snapshot", "configure", *flags, seconds=120)
        cluster.swarmpy("snapshot", "create", seconds=120)
        assert earlier in cluster.swarmpy("snapshot", "ls").stdout
        cluster.swarmpy("snapshot", "restore", f"--at={earlier}", "--overwrite", "data", seconds=120)
        wait_for_data(cluster, digest)

        cluster.swarmpy("snapshot", "configure", "--disable")
        assert "turned off" in cluster.swarmpy("snapshot", "create", check=False).stderr
        cluster.swarmpy("snapshot", "restore", "--as=copy", "data", seconds=120)
        cluster.swarmpy("snapshot", "configure", "--repo=built-in")
        cluster.swarmpy("snapshot", "create", seconds=120)


def test_the_only_manager_is_lost(tmp_path):
    def restore():
        flags = "--from-snapshot=built-in", f"--password-file={tmp_path}/password"
        done = cluster.swarmpy("restore", *flags, node="w1", seconds=120, check=False)
        print(done.stdout, done.stderr)
        assert not done.returncode or "try again" in done.stderr, done.stderr
        return not done.returncode

    with new_lab("built-in", workers=1) as cluster:
        digest = start_database(cluster, "m1")
        (tmp_path / "Dockerfile").write_text("FROM sleeper\nLABEL name=pushed\n")
        cluster.engine("build", "-q", "-t", "pushed:1", str(tmp_path), node="m1")
        cluster.swarmpy("image", "push", "-q", "pushed:1")
        cluster.create("pushed", "--replicas=0", image="pushed:1")
        (tmp_path / "files").mkdir()
        mounts = "--mount=src=own,dst=/data", f"--mount=type=bind,src={tmp_path}/files,dst=/files"
        cluster.create("own", "--constraint=node.hostname==w1", *mounts, "--stop-signal=KILL")
        cluster.wait_running("own", 1, seconds=90)
        shell(cluster, "echo old | tee /data/file /files/file", "own")
        old = cluster.swarmpy("snapshot", "create", "-q", seconds=120).stdout.strip()
        shell(cluster, "echo new | tee /data/file /files/file", "own")
        assert "swarmpy snapshot password" in cluster.swarmpy("status", check=False).stdout
        (tmp_path / "password").write_text(cluster.swarmpy("snapshot", "password").stdout)
        assert "swarmpy snapshot password" not in cluster.swarmpy("status", check=False).stdout

        cluster.kill("m1", "node")
        containers = cluster.container_ids("own", "w1")
        wait_until(restore, 60, "the worker has noticed the loss")
        wait_for_data(cluster, digest, node="w1")
        assert cluster.container_ids("own", "w1") == containers
        assert shell(cluster, "cat /data/file /files/file", "own", node="w1") == "new\nnew\n"
        cluster.swarmpy("service", "scale", "pushed=1", node="w1")
        cluster.swarmpy("node", "rm", "m1", node="w1")
        cluster.swarmpy("snapshot", "configure", "--resume", node="w1")
        new = cluster.swarmpy("snapshot", "create", "-q", node="w1", seconds=120).stdout.strip()
        listing = cluster.swarmpy("snapshot", "ls", "--format={{.ID}} {{.Status}}", node="w1").stdout
        assert f"{old} partial" in listing, "only m1 had the snapshots of w1's data"
        assert f"{new} complete" in listing
