"""Taking snapshots in the lab: consistency, failures of the repository, and a daemon killed in a freeze."""

import json
import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.features.snapshots.adapter.live_volumes import freezer as freezer_script
from swarmpy.lab import nodes
from tests import restic_servers as servers
from tests.e2e.cluster import wait_until
from tests.e2e.private_labs import new_lab
from tests.e2e.snapshots import configure

__all__ = ["configure"]

pytestmark = [pytest.mark.lab, pytest.mark.restic, pytest.mark.full]
ON_W1 = ("--constraint", "node.hostname==w1", "--stop-signal=KILL")
COUNTER = "n=0; while :; do n=$((n+1)); for v in a b; do echo $n >/$v/new; mv /$v/new /$v/n; done; done"
"""At any instant, /a/n is equal to /b/n or one ahead."""
PROBE = ("--health-cmd", "true", "--health-interval", "200ms", "--health-retries", "1")


@pytest.fixture(scope="module")
def lab():
    with new_lab("snapshots", managers=2, workers=1) as cluster:
        snapshot(cluster, "configure", "--disable")
        yield cluster


@pytest.fixture
def cluster(lab):
    """The module's lab, with no services, no volumes and no repository."""

    def has_no_volumes():
        if names := lab.swarmpy("volume", "ls", "--format={{.Name}}").stdout.split():
            lab.swarmpy("volume", "rm", "--force", "--no-snapshot", *names, check=False)
        return not names

    yield lab
    lab.reset()
    wait_until(has_no_volumes, 30, "the volumes are removed")


def snapshot(cluster, *args, check=True):
    return cluster.swarmpy("snapshot", *args, check=check, seconds=200)


def restic(directory, *args, volume=""):
    """Run plain restic on the main repository, or on that of a volume."""
    (location,) = directory.glob(f"repository/volumes/*/{volume}/*" if volume else "repository")
    env = {"RESTIC_PASSWORD": servers.PASSWORD, "RESTIC_REPOSITORY": str(location)}
    return subprocess.check_output(["/usr/bin/restic", "--no-cache", *args], env=env, text=True)


def start_counter(cluster, prefix):
    mounts = [f"--mount=src={prefix}-{name},dst=/{name}" for name in "ab"]
    cluster.create("counter", *mounts, *ON_W1, *PROBE, "--limit-cpu=0.1", command=("sh", "-c", COUNTER))
    return cluster.wait_running("counter", 1)


def last_snapshots(cluster):
    rows = cluster.swarmpy("volume", "ls", "--format", "{{.Name}} {{.Snapshot}}").stdout.splitlines()
    return dict(row.split(" ", 1) for row in rows)


def test_snapshots_are_consistent_and_truthful(cluster, configure, tmp_path):
    (task,) = start_counter(cluster, "pair")
    cluster.create(
        "dumper", "--mount=src=dump,dst=/dump", "--mount=src=cache,dst=/cache,volume-label=io.swarmpy.snapshot=false",
        "--snapshot-command", "test ! -e /dump/broken && echo dumped >/dump/file", *ON_W1,
    )  # fmt: skip
    cluster.wait_running("dumper", 1)
    configure(repository := servers.path_repository(tmp_path), "--keep", "last=1")
    restic(tmp_path, "backup", "--host", "other", str(tmp_path / "password-file"))

    created = snapshot(cluster, "create").stdout
    assert "is complete" in created, created
    a, b = (int(restic(tmp_path, "dump", "latest", "/_data/n", volume=f"pair-{name}")) for name in "ab")
    assert a - b in (0, 1)
    assert restic(tmp_path, "dump", "latest", "/_data/file", volume="dump") == "dumped\n"
    assert last_snapshots(cluster)["cache"] == "excluded"

    cluster.exec_on("w1", "touch", "/var/lib/docker/volumes/dump/_data/broken")
    snapshot(cluster, "create", check=False)
    partial = snapshot(cluster, "create", check=False)
    assert (partial.returncode, "exited with status 1" in partial.stderr) == (1, True), partial.stderr
    assert "failed" in last_snapshots(cluster)["dump"]
    assert "failed" not in last_snapshots(cluster)["pair-a"]
    stored = json.loads(restic(tmp_path, "snapshots", "--json"))
    kept = [json.loads(restic(tmp_path, "snapshots", "--json", volume=name)) for name in ("dump", "pair-a")]
    assert list(map(len, kept)) == [1, 2], "the last complete one too"
    assert "other" in {item["hostname"] for item in stored}
    assert "without errors" in snapshot(cluster, "verify").stdout

    (tmp_path / "repository").rename(tmp_path / "unmounted")
    assert "mounted" in snapshot(cluster, "create", check=False).stderr
    assert configure(repository, check=False).returncode == 1
    assert not (tmp_path / "repository").exists()
    assert "failed" in last_snapshots(cluster)["pair-a"]
    assert [one["ID"] for one in cluster.tasks("counter")] == [task["ID"]], "no health check failed"


def test_half_written_files_block_neither_restores_nor_snapshots(cluster, configure, tmp_path):
    for node in ("m1", "w1"):
        flags = f"--mount=src=torn-{node},dst=/data", f"--constraint=node.hostname=={node}"
        cluster.create(f"torn-{node}", *flags, "--stop-signal=KILL")
        cluster.wait_running(f"torn-{node}", 1)
        cluster.exec_on(node, "touch", f"/var/lib/docker/volumes/torn-{node}/_data/file")
    configure(servers.path_repository(tmp_path))
    snapshot(cluster, "create")
    for repository in tmp_path.glob("repository/volumes/*/torn-*/*"):
        for kind in ("data/00", "index", "snapshots", "locks"):
            (repository / kind / f"00{os.urandom(31).hex()}").write_bytes(os.urandom(100))

    for node in ("m1", "w1"):
        snapshot(cluster, "restore", "--as", f"back-{node}", "--node", node, f"torn-{node}")
        cluster.exec_on(node, "test", "-f", f"/var/lib/docker/volumes/back-{node}/_data/file")
    assert "is complete" in snapshot(cluster, "create").stdout
    assert "without errors" in snapshot(cluster, "verify").stdout


def test_storage_that_takes_the_cluster_state_but_no_volume_is_refused(cluster, configure, tmp_path):
    (tmp_path / "repository").mkdir()
    (tmp_path / "repository/volumes").touch()
    refused = configure(servers.path_repository(tmp_path), check=False)
    assert refused.returncode == 1
    assert "m1: the storage does not accept volumes" in refused.stderr
    assert "not a directory" in refused.stderr
    assert str(tmp_path) not in snapshot(cluster, "configure").stdout


def test_a_path_that_is_a_separate_copy_on_one_manager_is_refused(cluster, configure, tmp_path):
    configure(repository := servers.path_repository(tmp_path))
    subprocess.run(["cp", "-a", repository.location, tmp_path / "copy"], check=True)
    for node in ("m2", "w1"):
        cluster.exec_on(node, "mount", "--bind", str(tmp_path / "copy"), repository.location)
    try:
        refused = snapshot(cluster, "configure", "--test", check=False)
    finally:
        for node in ("m2", "w1"):
            cluster.exec_on(node, "umount", repository.location)
    assert refused.returncode == 1
    assert "m2: what the node stored is not in the repository" in refused.stderr
    assert "w1:" not in refused.stderr, "a worker does not use the path"


@pytest.mark.parametrize(
    "server",
    [
        pytest.param(servers.sftp_server, marks=pytest.mark.ssh),
        pytest.param(servers.s3_server, marks=pytest.mark.s3),
    ],
)
def test_nodes_reach_a_server_and_keep_no_credentials(cluster, configure, server, tmp_path):
    start_counter(cluster, server.__name__)
    host = cluster.lab.node("m1")
    network = f"/proc/{nodes.find_program(cluster.lab, host, 'daemon').pid}/ns/net"
    with ExitStack() as stack:
        repository = run_in_netns(network, stack.enter_context, server(tmp_path, host.address))
        configure(repository)
        snapshot(cluster, "create")
        replies = snapshot(cluster, "ls", "--format", "json").stdout + snapshot(cluster, "configure").stdout
    secrets = [*repository.secrets, *repository.ssh_key.splitlines()[2:3]]
    assert not any(secret in replies for secret in secrets)
    for node in cluster.lab.members:
        places = nodes.log_path(cluster.lab, node, "daemon"), cluster.lab.node_dir(node) / "swarmpy"
        found = subprocess.run(
            ["grep", "-rlF", "\n".join(secrets), *places], capture_output=True, check=False
        )
        assert not found.stdout


@pytest.mark.parametrize("with_freezer", [False, True])
def test_a_freeze_ends_when_the_daemon_is_killed(
    cluster, configure, patience_with_nodes, tmp_path, with_freezer
):
    def paused():
        return cluster.engine("ps", "-q", "--filter", "status=paused", node="w1").stdout

    def find_freezer():
        for child in Path(f"/proc/{daemon}/task/{daemon}/children").read_text().split():
            with suppress(OSError):
                if "freezer.py" in Path(f"/proc/{child}/cmdline").read_text():
                    return int(child)
        return None

    def listed():
        return set(snapshot(cluster, "ls", "--format={{.ID}} {{.Status}}").stdout.splitlines())

    (task,) = start_counter(cluster, "killed")
    daemon = nodes.find_program(cluster.lab, cluster.lab.node("w1"), "daemon").pid
    configure(servers.path_repository(tmp_path), "--freeze-timeout", "5m")
    earlier = listed()
    snapshot(cluster, "configure", "--schedule", "* * * * *")  # in case this misses the first freeze
    snapshot(cluster, "create", "--detach")
    while not (freezer := find_freezer()):
        time.sleep(0.002)
    os.kill(daemon, signal.SIGSTOP)
    wait_until(paused, 60, "the task is frozen")
    if with_freezer:
        os.kill(freezer, signal.SIGKILL)
    cluster.kill("w1", "daemon")
    if with_freezer:
        assert paused()
        cluster.start("w1", "daemon")
    wait_until(lambda: not paused(), 60, "the task is thawed")
    outcome = "complete" if with_freezer else "partial"  # it waits for a daemon that returns
    wait_until(lambda: any(outcome in row for row in listed() - earlier), 120, f"the snapshot is {outcome}")
    assert [one["ID"] for one in cluster.tasks("counter")] == [task["ID"]]


def test_a_freeze_ends_while_the_engine_hangs(cluster):
    start_counter(cluster, "hung")
    (container,), node = cluster.container_ids("counter", "w1"), cluster.lab.node("w1")
    count = cluster.lab.node_dir(node) / "docker/volumes/hung-a/_data/n"
    engine = nodes.find_program(cluster.lab, node, "engine").pid
    key = cluster.engine("inspect", "-f", "{{.Id}}", container, node="w1").stdout.strip()
    on_node = (sys.executable, "-m", "swarmpy", "lab", "exec", "--name", cluster.lab.name, "w1", "--")
    command = (*on_node, sys.executable, "-I", freezer_script.__file__, "/run/docker.sock", "600", key)
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        os.kill(engine, signal.SIGSTOP)
        try:
            frozen_at = count.read_text()
            process.stdin.close()
            wait_until(lambda: count.read_text() != frozen_at, 60, "the task runs again")
        finally:
            os.kill(engine, signal.SIGCONT)
        process.stdout.read()
    assert cluster.engine("inspect", "-f", "{{.State.Status}}", key, node="w1").stdout == "running\n"
