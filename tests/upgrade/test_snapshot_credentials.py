"""A cluster with 0.3.0's snapshot settings restores its snapshots and takes new ones through the gateway."""

import os

import pytest

from tests.bench_lab import temporary_lab
from tests.e2e.cluster import Cluster, wait_until
from tests.upgrade import release

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.restic]


@pytest.fixture
def lab():
    with temporary_lab(f"creds-{os.getpid()}", managers=1, workers=1, with_cluster=False) as made:
        yield made


@pytest.mark.timeout(450)
def test_old_and_new_snapshots_go_through_the_gateway(lab):
    def write(text):
        cluster.swarmpy("exec", "notes", "sh", "-c", f"echo {text} >/data/file")

    def restored():
        write("lost")
        cluster.swarmpy("snapshot", "restore", "--overwrite", "--no-snapshot", "notes", seconds=200)
        cluster.wait_running("notes", 1)
        return cluster.swarmpy("exec", "notes", "cat", "/data/file").stdout.strip()

    repository = lab.folder / "repository"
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
    for name in ("m1", "w1"):
        cluster.kill(name, "daemon")
    cluster.start_all()
    wait_until(
        lambda: not cluster.swarmpy("exec", "notes", "true", check=False).returncode, 60, "w1 is connected"
    )
    assert restored() == "old"
    assert not (repository / "volumes").exists()
    write("relayed")
    assert "is complete" in cluster.swarmpy("snapshot", "create", seconds=200).stdout
    assert (repository / "volumes").exists()
    assert restored() == "relayed"
