"""A cluster with 0.3.0's snapshot settings goes on taking snapshots, with and without rclone."""

import os
import shutil

import pytest

from tests.bench_lab import temporary_lab
from tests.e2e.cluster import Cluster, wait_until
from tests.upgrade import release

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.restic]
WARNING = "Workers get the repository's credentials"


@pytest.fixture
def lab():
    with temporary_lab(f"creds-{os.getpid()}", managers=1, workers=1, with_cluster=False) as made:
        yield made


@pytest.mark.timeout(450)
def test_snapshots_go_on_without_rclone_and_use_the_gateway_once_it_is_installed(lab):
    def write(text):
        cluster.swarmpy("exec", "notes", "sh", "-c", f"echo {text} >/data/file")

    def restored():
        write("lost")
        cluster.swarmpy("snapshot", "restore", "--overwrite", "notes", seconds=200)
        cluster.wait_running("notes", 1)
        return cluster.swarmpy("exec", "notes", "cat", "/data/file").stdout.strip()

    def save(text):
        """Return whether the volume has a repository of its own, and whether `status` warns."""
        write(text)
        assert "is complete" in cluster.swarmpy("snapshot", "create", seconds=200).stdout
        return (repository / "volumes").exists(), WARNING in cluster.swarmpy("status", check=False).stdout

    repository, rclone = lab.folder / "repository", shutil.which("rclone")
    wrapper = release.check_out(lab.folder / "release", "0.3.0")
    release.form(lab, wrapper)
    cluster = Cluster(lab, wrapper)
    place = ("--constraint", "node.hostname==w1", "--stop-signal", "KILL")
    cluster.create("notes", *place, "--mount", "source=notes,target=/data")
    cluster.wait_running("notes", 1)
    write("old")
    settings = ("--repo", str(repository), "--password-file", "-", "--schedule", "none")
    cluster.swarmpy("snapshot", "configure", *settings, stdin="password", seconds=200)
    cluster.swarmpy("snapshot", "create", seconds=200)

    cluster = Cluster(lab)
    cluster.exec_on("m1", "mount", "--bind", "/dev/null", rclone)
    for name in ("m1", "w1"):
        cluster.kill(name, "daemon")
    cluster.start_all()
    wait_until(
        lambda: not cluster.swarmpy("exec", "notes", "true", check=False).returncode, 60, "w1 is connected"
    )
    assert restored() == "old"
    assert save("direct") == (False, True)

    cluster.exec_on("m1", "umount", rclone)
    assert restored() == "direct", "the worker reads 0.3.0's layout through the gateway"
    assert save("relayed") == (True, False)
    assert restored() == "relayed"
