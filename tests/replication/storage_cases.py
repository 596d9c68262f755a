"""A copy that 0.4.0 has made on Btrfs, conversions, and damaged file systems. Run by `make test-replication`.

The cases build on each other. The worker n2 has Btrfs and begins with 0.4.0, and n3 has XFS.
"""

import subprocess
from pathlib import Path

import pytest

from tests import postgres
from tests.replication import cluster as machines
from tests.replication import faults
from tests.replication.cases import IMAGE, STACK, VOLUME
from tests.replication.cluster import CommandError, Node, on_each, wait_for
from tests.replication.writers import PASSWORD, Writers
from tests.upgrade import release

pytestmark = [
    pytest.mark.root,
    pytest.mark.uml,
    pytest.mark.drbd,
    pytest.mark.mkfs,
    pytest.mark.postgres,
    pytest.mark.timeout(1500),
]

DOCTOR = "swarmpy doctor --cluster || true"
STATUS = "swarmpy status || true"
REPLICATED = "x-replicated: {size: 256M}"


def deploy(node: Node, options: str, labels: str = "", directory: Path | str = ".") -> str:
    stack = STACK.format(image=IMAGE, password=PASSWORD, data=postgres.DATA, options=options)
    stack = stack.replace("  db:", f"  db:\n    deploy: {{labels: [{labels}]}}")
    command = f"cd {directory} && swarmpy stack deploy --resolve-image never -c /run/stack.yml site 2>&1"
    return node.run(f"cat >/run/stack.yml <<'END'{stack}END\n{command}", 300)


def join(node: Node, manager: Node) -> None:
    token = manager.api("/swarm")["JoinTokens"]["Worker"]
    node.run(f"swarmpy join --token {token} --advertise-addr {node.address} {manager.address}:2377")


def copies(manager: Node) -> dict[str, str]:
    rows = manager.api(f"/swarmpy/v1/volumes?name={VOLUME}")["volumes"]
    return {row["node"]["name"]: row["replica"]["state"] for row in rows if row["replica"]}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with machines.cluster(tmp_path_factory.mktemp("storage")) as made:
        manager, btrfs, xfs = made.nodes
        subprocess.run(["mkfs.btrfs", "-qf", btrfs.directory / "disk"], check=True)
        subprocess.run(["mkfs.xfs", "-qf", xfs.directory / "disk"], check=True)
        older = tmp_path_factory.mktemp("release")
        release.check_out(older, "0.4.0")
        for node in (manager, btrfs):  # later versions put no copy on btrfs
            node.use_release(older)
        on_each(made.nodes, Node.boot)
        made.load(postgres.archive(IMAGE))
        manager.run(f"swarmpy init --advertise-addr {manager.address}")
        join(btrfs, manager)
        manager.run(f"swarmpy node update --availability pause {manager}")
        deploy(manager, "", directory=older)
        manager.run(f"swarmpy node update --availability active {manager}")
        manager.run(f"cd {older} && swarmpy volume replicate {VOLUME} --size 256M", 300)
        wait_for("two current copies", lambda: copies(manager) == {"n1": "current", "n2": "current"})
        yield made


@pytest.fixture(scope="module")
def writers(cluster):
    clients = Writers(cluster)
    try:
        clients.start()
        yield clients
    finally:
        clients.stop()


def test_upgrade_reports_the_copy_and_keeps_it_in_service(cluster, writers):
    manager, btrfs, _ = cluster.nodes
    container = btrfs.run("docker ps -q")
    on_each((manager, btrfs), Node.upgrade)
    wait_for("the report", lambda: "unsafe on btrfs" in manager.run("swarmpy volume ls"))
    assert "Unsafe file system" in manager.run(DOCTOR)
    writers.check()
    assert btrfs.run("docker ps -q") == container


def test_new_volume_is_refused(cluster):
    with pytest.raises(CommandError, match="n2: a copy on btrfs may lose confirmed writes"):
        cluster.nodes[0].run("docker volume create other && swarmpy volume replicate other --size 64M")


def test_advice_moves_the_copy_to_a_safe_node(cluster, writers):
    def has_moved() -> bool:
        found = copies(manager)
        assert "current" in found.values()
        return found == {"n1": "current", "n3": "current"}

    manager, btrfs, xfs = cluster.nodes
    join(xfs, manager)
    drain = f"swarmpy node update --availability drain {btrfs}"
    wait_for("the advice", lambda: f"'{drain}', which moves" in " ".join(manager.run(DOCTOR).split()))
    print(manager.run(f"{drain} 2>&1"))
    wait_for("the move", has_moved)
    writers.check()
    assert "Unsafe file system" not in manager.run(DOCTOR)


def primary_of(cluster) -> Node | None:
    return next((node for node in cluster.nodes if "/dev/drbd" in node.run("cat /proc/mounts")), None)


def damage(cluster, request: str) -> None:
    """Damage the directory `spare` beyond what `e2fsck -p` repairs, and wait for the failover."""
    manager, primary = cluster.nodes[0], primary_of(cluster)
    spare = f"/var/lib/docker/volumes/{VOLUME}/_data/spare"
    primary.run(f"mkdir -p {spare} && echo text >{spare}/file")
    faults.damage_volume(primary, request)
    wait_for("the failover", lambda: primary_of(cluster) not in (None, primary))
    wait_for("the resync", lambda: copies(manager)[primary.name] == "current")
    wait_for("the problem", lambda: "Damaged file system" in manager.run(STATUS))


def test_intact_data_gets_a_new_file_system(cluster, writers):
    manager = cluster.nodes[0]
    assert "Damaged file system" not in manager.run(STATUS)
    damage(cluster, "unlink data/spare/file")
    writers.check()
    deploy(manager, "")
    manager.run(f"swarmpy volume replicate --off {VOLUME}", 300)
    assert "will stop service site_db" in deploy(manager, REPLICATED)
    writers.check()
    assert copies(manager) == {"n1": "current", "n3": "current"}
    assert "Damaged file system" not in manager.run(STATUS)


def test_unreadable_data_is_replaced_by_a_snapshot(cluster, writers):
    """PostgreSQL cannot start here, because all its directories are read first."""
    manager = cluster.nodes[0]
    cluster.configure_snapshots(manager)
    saved = writers.confirmed.copy()
    manager.run("swarmpy snapshot create", 400)
    damage(cluster, "zap_block -f data/spare -p 255 0")
    with pytest.raises(CommandError):
        primary_of(cluster).run(f"cat /var/lib/docker/volumes/{VOLUME}/_data/spare/file")

    with writers.paused():
        print(manager.run(f"swarmpy snapshot restore --as restored {VOLUME} 2>&1", 400))
        print(deploy(manager, f"name: restored, {REPLICATED}", f"io.swarmpy.leave-volume={VOLUME}"))
        writers.confirmed = saved
    writers.check()
    manager.run(f"swarmpy volume rm --force {VOLUME}")
    wait_for("the problem to end", lambda: "Damaged file system" not in manager.run(STATUS))
