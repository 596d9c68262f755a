"""`swarmpy volume` and `node update --move-volumes` on real Engines."""

import gzip
import json
import os
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster, wait_until
from tests.e2e.private_labs import new_lab

pytestmark = pytest.mark.lab

REDIS = "registry:5000/redis:1"
WRITER = """
while [ ! -e "$1/stop" ]; do
    n=$((n + 1))
    [ "$(timeout 2 redis-cli -h "$0" sadd records $n 2>&1)" = 1 ] && echo $n >>"$1/acknowledged"
    sleep 0.1
done
"""


def volumes(cluster: Cluster, name: str) -> dict[str, dict[str, str]]:
    """Return the volume's rows of `volume ls`, by node."""
    rows = map(json.loads, cluster.swarmpy("volume", "ls", "--format", "json").stdout.splitlines())
    return {row["Node"]: row for row in rows if row["Name"] == name}


def test_import_move_export_and_remove(cluster: Cluster, tmp_path: Path) -> None:
    def fails(*args: str) -> str:
        result = cluster.swarmpy("volume", *args, check=False)
        assert result.returncode == 1, result.stderr
        return result.stderr

    content, archive, cut, out = (
        os.urandom(3 << 20),
        tmp_path / "in",
        tmp_path / "cut.tar",
        tmp_path / "out",
    )
    (tmp_path / "file").write_bytes(content)
    subprocess.run(["tar", "-C", tmp_path, "-czf", archive, "file"], check=True)
    cut.write_bytes(gzip.decompress(archive.read_bytes())[: 512 + len(content)])
    out.mkdir()

    assert "truncated" in fails("import", "--node", "w1", "files", str(cut))
    os.truncate(cut, 1 << 43)
    assert "free some space" in fails("import", "--node", "w1", "files", str(cut))
    cut.unlink()
    cluster.swarmpy("volume", "import", "--node", "w1", "files", str(archive), node="m2")
    assert "--overwrite" in fails("import", "files", str(archive))
    cluster.swarmpy("volume", "move", "files", "--to", "w2", node="m3")
    rows = volumes(cluster, "files")
    assert {node: row["Status"] for node, row in rows.items()} == {"w1": "moved", "w2": "idle"}
    assert rows["w2"]["Size"].startswith("3.0")

    assert "not found" in fails("export", "--node", "m1", "files", str(out / "failed.tar"))
    cluster.swarmpy("volume", "export", "files", str(out / "files.tar.gz"))
    assert os.listdir(out) == ["files.tar.gz"]
    with tarfile.open(out / "files.tar.gz", "r:gz") as tar:
        assert tar.extractfile("./file").read() == content

    assert "several nodes (w1, w2)" in fails("rm", "files")
    cluster.swarmpy("volume", "rm", "--node", "w1", "files")
    assert cluster.swarmpy("volume", "inspect", "-f", "{{.Node}}", "files").stdout == "w2\n"
    assert "may exist nowhere else" in fails("rm", "files")
    cluster.swarmpy("volume", "rm", "--force", "files")
    assert not [
        node for node in ("w1", "w2") if "swarmpy-staging" in cluster.engine("volume", "ls", node=node).stdout
    ]


@pytest.mark.full
def test_move_takes_the_last_write_with_and_without_rsync(cluster: Cluster) -> None:
    """The task changes a file as it stops, and leaves its size and time as they were."""
    script = """
        cd /data; [ -e table ] || { head -c 4000000 /dev/urandom >table; touch -d 2020-01-01 table; }
        stop() { head -c 9 /dev/urandom | dd of=table conv=notrunc; touch -d 2020-01-01 table; exit; }
        trap stop TERM; while :; do date >>log; : >temporary; rm temporary; sleep 0.01; done
    """
    flags = ("--mount", "src=live,dst=/data", "--constraint", "node.role==worker")
    cluster.create("live", *flags, "--volume-affinity", "required", command=("sh", "-c", script))

    def digest(node: str) -> str:
        return cluster.exec_on(node, "md5sum", "/var/lib/docker/volumes/live/_data/table").stdout

    def move() -> None:
        source = cluster.wait_running("live", 1)[0]["Node"]
        target, before = "w2" if source == "w1" else "w1", digest(source)
        cluster.swarmpy("volume", "move", "--overwrite", "live", "--to", target)
        assert cluster.wait_running("live", 1)[0]["Node"] == target
        assert digest(target) == digest(source) != before

    move()
    move()  # onto the old copy
    with cluster.without_program("w1", "rsync"):
        move()
    cluster.swarmpy("service", "rm", "live")
    remove = ("volume", "rm", "--force", "live", "--node")
    wait_until(lambda: cluster.swarmpy(*remove, "w1", check=False).returncode == 0, 30, "w1 removes it")
    wait_until(lambda: cluster.swarmpy(*remove, "w2", check=False).returncode == 0, 30, "w2 removes it")


def push_redis(cluster: Cluster, directory: Path) -> None:
    """Make an image of the host's Redis."""
    program = shutil.which("redis-check-rdb")  # the server, unless it is called by this name
    linked = subprocess.check_output(["ldd", program], text=True).split()
    with tarfile.open(directory / "image.tar", "w", dereference=True) as tar:
        tar.add(program, "redis-server")
        for library in {word for word in linked if word.startswith("/")}:
            tar.add(library)
    cluster.engine("import", str(directory / "image.tar"), REDIS, node="m1")
    cluster.engine("push", "-q", REDIS, node="m1")


def deploy_redis(cluster: Cluster, volume: str) -> str:
    """Run Redis on a worker, syncing every write, and return its node."""
    options = ("--dir", "/data", "--appendonly", "yes", "--appendfsync", "always", "--protected-mode", "no")
    flags = ("--mount", f"src={volume},dst=/data", "--volume-affinity", "required")
    flags += ("--constraint", "node.role==worker", "-p", "6379:6379")
    cluster.create("redis", *flags, image=REDIS, command=("/redis-server", *options))
    return cluster.wait_running("redis", 1)[0]["Node"]


def stored_records(cluster: Cluster) -> set[str]:
    command = ("timeout", "5", "redis-cli", "-h", cluster.lab.node("m1").address)
    wait_until(
        lambda: "PONG" in cluster.exec_on("c1", *command, "ping", check=False).stdout, 30, "Redis answers"
    )
    return set(cluster.exec_on("c1", *command, "smembers", "records").stdout.split())


@contextmanager
def writing(cluster: Cluster, directory: Path) -> Iterator[None]:
    """Add records through the routing mesh, and list the acknowledged ones in a file."""
    on_client = [sys.executable, "-m", "swarmpy", "lab", "exec", "--name", cluster.lab.name, "c1", "--"]
    with subprocess.Popen([*on_client, "sh", "-c", WRITER, cluster.lab.node("m1").address, directory]):
        try:
            yield
        finally:
            (directory / "stop").touch()


@pytest.mark.full
@pytest.mark.redis
def test_redis_keeps_every_acknowledged_record(tmp_path: Path) -> None:
    log, backup = tmp_path / "acknowledged", str(tmp_path / "backup.tar")
    log.touch()

    def acknowledged() -> set[str]:
        return set(log.read_text().split())

    def check_running_on(node: str) -> None:
        before = len(acknowledged())
        wait_until(lambda: len(acknowledged()) > before + 3, 60, "Redis accepts writes")
        assert [task["Node"] for task in cluster.wait_running("redis", 1)] == [node]
        assert acknowledged() <= stored_records(cluster)

    with new_lab("redis", workers=2) as cluster:
        push_redis(cluster, tmp_path)
        first = deploy_redis(cluster, "db")
        second = "w2" if first == "w1" else "w1"
        with writing(cluster, tmp_path):
            check_running_on(first)
            cluster.create("ballast", "--replicas", "2", "--constraint", f"node.hostname=={first}")
            cluster.swarmpy("service", "update", "--env-add", "A=1", "--update-monitor", "1s", "redis")
            cluster.swarmpy("service", "rm", "ballast")
            check_running_on(first)

            cluster.kill(first, "node")
            wait_until(lambda: cluster.nodes()[first]["Status"] == "Down", 30, "the node is down")
            assert f"node {first} is down" in cluster.swarmpy("volume", "ls").stderr
            cluster.start(first, "node")
            check_running_on(first)

            cluster.swarmpy("node", "update", "--availability", "drain", "--move-volumes", first, seconds=90)
            check_running_on(second)
            assert volumes(cluster, "db")[second]["Users"] == "redis"
            exported = acknowledged()
            cluster.swarmpy("volume", "export", "--stop", "db", backup)
            check_running_on(second)
        cluster.swarmpy("volume", "rm", "--node", first, "db")

        cluster.swarmpy("service", "rm", "redis")
        cluster.swarmpy("node", "update", "--availability", "active", first)
        cluster.swarmpy("volume", "import", "--node", first, "restored", backup)
        wait_until(lambda: not cluster.container_ids("redis", second), 30, "the old task has stopped")
        assert deploy_redis(cluster, "restored") == first
        assert exported <= stored_records(cluster)
