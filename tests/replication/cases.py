"""PostgreSQL on a replicated volume through every kind of failure. Run by `make test-replication`.

The cases build on each other. After each, no confirmed row may be missing, and `pg_amcheck` must find nothing.
The nodes' logs stay in pytest's temporary directory.
"""

import os
import random
import sys
import time
from contextlib import contextmanager

import pytest

from swarmpy.model.drbd import Connection, DiskState
from swarmpy.model.labels import reboot
from tests import postgres
from tests.bench.replication import HOG, WRITER, python
from tests.replication import cluster as machines
from tests.replication import faults
from tests.replication.cluster import CommandError, Node, on_each, wait_for
from tests.replication.writers import PASSWORD, Writers

pytestmark = [
    pytest.mark.root,
    pytest.mark.uml,
    pytest.mark.drbd,
    pytest.mark.postgres,
    pytest.mark.timeout(1500),
]

IMAGE = "localhost:5000/postgres:1"
VOLUME = "site_data"
STACK = """
services:
  db:
    image: {image}
    environment: {{POSTGRES_PASSWORD: {password}, POSTGRES_INITDB_ARGS: --data-checksums}}
    ports: ["5432:5432"]
    volumes: ["data:{data}"]
volumes:
  data: {{{options}}}
"""
FAULTS = "/sys/module/drbd/parameters"


def deploy(node: Node, size: str | None) -> None:
    options = f"x-replicated: {{size: {size}}}" if size else ""
    stack = STACK.format(image=IMAGE, password=PASSWORD, data=postgres.DATA, options=options)
    node.run("swarmpy grant add site port=5432")
    node.run(
        f"cat >/run/stack.yml <<'END'{stack}END\nswarmpy stack deploy -d --resolve-image never -c /run/stack.yml site"
    )


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with machines.cluster(tmp_path_factory.mktemp("replication")) as made:
        on_each(made.nodes, Node.boot)
        made.load(postgres.archive(IMAGE))
        made.form()
        deploy(made.nodes[0], "320M")
        yield made


@pytest.fixture(scope="module")
def writers(cluster):
    clients = Writers(cluster)
    try:
        clients.start()
        yield clients
    finally:
        clients.stop()


@pytest.fixture(autouse=True)
def _nothing_is_lost(cluster, writers, request):
    roles(cluster)
    writers.wait_for_progress()
    started = time.monotonic()
    failures = request.session.testsfailed
    yield
    try:
        if request.session.testsfailed == failures:
            writers.check()
            failures = None
    finally:
        for node in cluster.running if failures is not None else ():
            print(f"\n==== {node}\n{node.describe()}")
    pause = writers.longest_pause(started)
    print(f"\n{request.node.name}: longest pause {pause:.1f} s, {len(writers.confirmed):,} rows so far")


def current_copies(node: Node) -> set[str]:
    """Return the nodes whose copies Raft lists as current."""
    rows = (row for row in node.api(f"/swarmpy/v1/volumes?name={VOLUME}")["volumes"] if row["replica"])
    return {row["node"]["name"] for row in rows if row["replica"]["state"] == "current"}


def roles(cluster, seconds: float = 150) -> tuple[Node, Node, Node]:
    """Wait for two current copies that the kernels agree on. Return the primary, the secondary and the third."""

    def found():
        states = {node: node.drbd() for node in cluster.running}
        pair = [
            node
            for node, state in states.items()
            if state.connection is Connection.CONNECTED
            and state.disk is state.peer_disk is DiskState.UP_TO_DATE
        ]
        pair.sort(key=lambda node: not states[node].primary)
        if len(pair) != 2 or not states[pair[0]].primary or current_copies(pair[0]) != {n.name for n in pair}:
            return None
        return (*pair, *(node for node in cluster.nodes if node not in pair))

    return wait_for("two current copies", found, seconds)


def takes_over(node: Node, writers: Writers) -> None:
    wait_for(f"{node} to be primary", lambda: node.drbd().primary)
    writers.check()


def goes_on_alone(node: Node, writers: Writers) -> None:
    wait_for(f"{node} to go on alone", lambda: current_copies(node) == {node.name} and not node.drbd().frozen)
    writers.check()


def waits(manager: Node, holder: Node, advice: str) -> None:
    """Assert that the task waits with this advice, and that the copy on `holder` is not promoted."""
    wait_for(
        "the advice", lambda: any(advice in task["Status"].get("Err", "") for task in manager.api("/tasks"))
    )
    time.sleep(15)
    assert advice in manager.run("swarmpy explain site_db || true")
    assert not holder.drbd().primary


def stop_daemon(node: Node) -> None:
    node.run("touch /run/daemon.stopped; kill $(cat /run/daemon.pid)")
    node.run("while [ -e /proc/$(cat /run/daemon.pid) ]; do sleep 0.2; done")


@contextmanager
def failed_disk(node: Node):
    node.run(f"echo 63 >{FAULTS}/enable_faults; echo 100 >{FAULTS}/fault_rate")
    wait_for(f"the disk of {node} to fail", lambda: node.drbd().disk is DiskState.DISKLESS)
    yield
    node.run(f"[ ! -e {FAULTS} ] || echo 0 >{FAULTS}/fault_rate")


def test_writes_without_fsync_survive_a_power_cut(cluster, writers):
    """It comes first, because the image has just appended to its configuration without fsync too."""
    primary, secondary, _ = roles(cluster)
    directory = f"/var/lib/docker/volumes/{VOLUME}/_data"
    primary.run(
        f"cd {directory}; (echo open; exec sleep 600) >open 2>&1 & sleep 3; echo closed >closed; sleep 0.5"
    )
    with primary.powered_off():
        takes_over(secondary, writers)
        assert secondary.run(f"cd {directory}; cat open closed; rm open closed") == "open\nclosed\n"


def test_the_schedule_stores_the_volume_under_writes(cluster):
    """With default settings, from whichever node is the primary by now."""

    def saved():
        rows = cluster.nodes[0].api("/swarmpy/v1/snapshots")["volumes"]
        return [(row["state"], row["error"]) for row in rows if row["node"]["name"] == primary.name]

    primary, _, _ = roles(cluster)
    wait_for("a scheduled snapshot", lambda: saved() not in ([], [("pending", "")]), 400)
    assert saved() == [("ok", "")]


@pytest.mark.parametrize("fault", [Node.powered_off, Node.cut_off])
def test_a_snapshot_that_a_failover_interrupts_is_made_up_for(cluster, writers, fault):
    def is_stored():
        rows = third.api("/swarmpy/v1/snapshots")["volumes"]
        print([(row["node"]["name"], row["state"], row["last_good_at"], row["error"]) for row in rows])
        own = [row for row in rows if row["node"]["name"] == secondary.name]
        return any(row["state"] == "ok" and row["last_good_at"] > began for row in own)

    primary, secondary, third = roles(cluster)
    began = third.run("date -u +%FT%T").strip()
    third.run("swarmpy snapshot create --detach")
    with fault(primary):
        takes_over(secondary, writers)
    roles(cluster)
    wait_for("a snapshot that nobody has asked for", is_stored, 400)
    assert "recent snapshot" not in third.run("swarmpy status || true")


def test_firewall_has_not_drifted_when_another_table_changes(cluster):
    labels = cluster.nodes[0].run(f"unshare --net {sys.executable} -m tests.replication.padding")
    assert set(labels.split()) == {"intact"}


def test_port_is_open_only_to_the_peer(cluster):
    primary, secondary, third = roles(cluster)
    port = primary.run(
        "drbdsetup show all | sed -n 's/.*_this_host.*//; s/.*ipv4 .*:\\([0-9]*\\);/\\1/p'"
    ).split()[0]
    probe = f"curl -s -m 3 telnet://{primary.address}:{port} </dev/null; echo $?"
    timed_out, refused = "28", "7"  # a connected resource does not listen
    assert [node.run(probe).strip() for node in (third, secondary)] == [timed_out, refused]


@pytest.mark.parametrize("fault", [Node.powered_off, Node.cut_off, Node.hung])
def test_primary_is_lost_and_returns(cluster, writers, fault):
    primary, secondary, _ = roles(cluster)
    with fault(primary):
        takes_over(secondary, writers)
    assert roles(cluster)[:2] == (secondary, primary)
    assert primary.run("docker ps -q") == ""


@pytest.mark.parametrize("fault", [Node.powered_off, Node.cut_off, Node.hung])
def test_secondary_is_lost_and_returns(cluster, writers, fault):
    primary, secondary, _ = roles(cluster)
    container = primary.run("docker ps -q")
    with fault(secondary):
        goes_on_alone(primary, writers)
    assert roles(cluster)[:2] == (primary, secondary)
    assert primary.run("docker ps -q") == container


def test_primarys_disk_fails(cluster, writers):
    primary, secondary, _ = roles(cluster)
    with failed_disk(primary):
        takes_over(secondary, writers)


def timeline_gives(manager: Node, evidence: str) -> None:
    def is_listed() -> bool:
        texts = (entry["text"] for entry in manager.api("/swarmpy/v1/history/timeline")["entries"])
        return any("failed over" in text and evidence in text for text in texts)

    wait_for("the failover in the timeline", is_listed, 30)


def status_of(node: Node, manager: Node) -> dict[str, str]:
    return manager.api(f"/nodes/{node.name}")["Status"]


def test_volume_turns_read_only(cluster, writers):
    """It comes before the other failovers on evidence, after which this one would back off."""
    primary, secondary, third = roles(cluster)
    primary.run("echo test | tee /sys/fs/ext4/drbd*/trigger_fs_error")
    takes_over(secondary, writers)
    timeline_gives(third, "a test write on the volume failed: Read-only file system")
    assert roles(cluster)[:2] == (secondary, primary)
    assert secondary.run("cat /sys/fs/ext4/drbd*/errors_count") == "0\n"


@pytest.mark.parametrize(
    ("fault", "evidence"),
    [
        (faults.disk_hangs, "hangs"),
        (faults.file_system_fails, "cannot be written: Input/output error"),
        (faults.file_system_turns_read_only, "cannot be written: Read-only file system"),
    ],
)
def test_primarys_whole_disk_is_lost_while_its_node_stays_ready(cluster, writers, fault, evidence):
    primary, secondary, third = roles(cluster)
    with fault(primary):
        takes_over(secondary, writers)
        status = status_of(primary, third)
        assert status["State"] == "ready"
        assert f"(/var/lib) {evidence}" in status["Message"]
        timeline_gives(third, evidence.rpartition(": ")[2])
    assert roles(cluster)[:2] == (secondary, primary)
    wait_for("the old task to stop", lambda: not primary.run("docker ps -q"))
    wait_for("the problem to end", lambda: "disk" not in status_of(primary, third).get("Message", ""))


def test_engine_hangs_in_the_stop(cluster, writers):
    primary, secondary, third = roles(cluster)
    with faults.engine_frozen(cluster, primary, secondary):
        third.run(f"swarmpy volume use --node {secondary.name} {VOLUME}")
        takes_over(secondary, writers)
        timeline_gives(third, "did not stop within its grace period")
    assert roles(cluster)[:2] == (secondary, primary)
    wait_for("the old task to stop", lambda: not primary.run("docker ps -q"))


def test_nothing_moves_while_both_disks_hang(cluster, writers):
    """The third node is the only manager meanwhile, so that there is a leader which could decide."""
    primary, secondary, third = roles(cluster)
    container = primary.run("docker ps -q")
    for node in (primary, secondary):
        wait_for("the command", lambda node=node: third.run(f"swarmpy node demote {node.name}"))
        wait_for("the demotion", lambda node=node: not node.api("/info")["Swarm"]["ControlAvailable"])
    with faults.disk_hangs(secondary), faults.disk_hangs(primary):
        time.sleep(50)
        assert all("hangs" in status_of(node, third)["Message"] for node in (primary, secondary))
        assert current_copies(third) == {primary.name, secondary.name}
    writers.check()
    third.run(f"swarmpy node promote {primary.name} {secondary.name}")
    assert roles(cluster)[:2] == (primary, secondary)
    assert primary.run("docker ps -q") == container
    wait_for("the promotion", lambda: secondary.api("/nodes"))


def test_busy_disks_are_no_failure(cluster):
    primary, secondary, _ = roles(cluster)
    evidence = "docker ps -q; grep -c 'reported: kind=disk-failure' /run/out/daemon.log || true"
    before = [node.run(evidence) for node in (primary, secondary)]
    fill = "while :; do dd if=/dev/zero of=/var/lib/busy bs=1M count=300 conv=fsync; done"
    primary.run(
        f"rm -f /run/stop; {python(WRITER, f'/var/lib/docker/volumes/{VOLUME}/_data')} >/dev/null 2>&1 &"
    )
    on_each((primary, secondary), lambda node: node.run(f"timeout 60 sh -c '{fill}'; rm /var/lib/busy"))
    primary.run("touch /run/stop")
    assert [node.run(evidence) for node in (primary, secondary)] == before


def test_copy_whose_disk_failed_is_not_promoted_even_after_a_reboot(cluster, writers):
    primary, secondary, third = roles(cluster)
    with failed_disk(secondary):
        goes_on_alone(primary, writers)
        with primary.powered_off():
            secondary.power_off()
            secondary.boot()
            waits(third, secondary, "the stale copy")


def test_task_waits_while_only_a_stale_copy_is_left(cluster, writers):
    primary, secondary, third = roles(cluster)
    with secondary.cut_off():
        goes_on_alone(primary, writers)
        primary.power_off()
    waits(third, secondary, "the stale copy")
    primary.boot()


@pytest.mark.parametrize("count", [2, 3])
def test_nodes_lose_power_together(cluster, count):
    nodes = roles(cluster)[:count]
    on_each(nodes, Node.power_off)
    on_each(nodes, Node.boot)


@pytest.mark.parametrize("role", ["primary", "secondary"])
def test_disk_fails_unseen_and_both_lose_power(cluster, writers, role):
    primary, secondary, third = roles(cluster)
    failing, other = (primary, secondary) if role == "primary" else (secondary, primary)
    on_each((primary, secondary), stop_daemon)
    with failed_disk(failing):
        writers.wait_for_progress()
        on_each((primary, secondary), Node.power_off)
        failing.boot()
    waits(third, failing, f"start node {other.name}")
    other.boot()
    takes_over(other, writers)


def test_writes_go_on_without_quorum_and_through_restarts_of_the_daemons(cluster, writers):
    primary, secondary, third = roles(cluster)
    container = primary.run("docker ps -q")
    for stopped in ((secondary, third), cluster.nodes):
        on_each(stopped, stop_daemon)
        time.sleep(20)
        writers.check()
        on_each(stopped, lambda node: node.run("rm /run/daemon.stopped"))
        cluster.wait_ready()
    writers.check()
    assert primary.run("docker ps -q") == container


@pytest.mark.parametrize("role", ["primary", "secondary"])
def test_node_runs_out_of_memory(cluster, writers, role):
    """The copies may lose each other meanwhile, but must get back in sync."""
    for spare in (16, 0, 16, 16):
        primary, secondary, _ = roles(cluster)
        victim = primary if role == "primary" else secondary
        directory = f"/var/lib/docker/volumes/{VOLUME}/_data"
        primary.run(f"rm -f /run/stop; {python(WRITER, directory)} >/dev/null 2>&1 &")
        victim.run(f"{python(HOG, spare)} || true")
        primary.run("touch /run/stop")
        writers.check()


def test_drain_switches_to_the_other_copy(cluster, writers):
    primary, secondary, _ = roles(cluster)
    primary.run(f"swarmpy node update --availability drain {primary.name}")
    takes_over(secondary, writers)
    primary.run(f"swarmpy node update --availability active {primary.name}")


def test_planned_reboot_switches_to_the_other_copy(cluster, writers):
    """`swarmpy node reboot` announces it like this, and needs ssh and systemd for the rest."""
    primary, secondary, _ = roles(cluster)
    planned = reboot.Reboot("a", time.time_ns() + 600 * 10**9, "active")
    update = f"swarmpy node update {primary.name}"
    secondary.run(f"{update} --availability pause --label-add {reboot.LABEL}={planned}")
    takes_over(secondary, writers)
    secondary.run(f"{update} --availability active --label-rm {reboot.LABEL}")


def test_grows_in_use(cluster):
    primary, _, _ = roles(cluster)
    container = primary.run("docker ps -q")
    deploy(primary, "448M")
    size = f"df --output=size --block-size=1M /var/lib/docker/volumes/{VOLUME}/_data | tail -1"
    wait_for("the file system to grow", lambda: int(primary.run(size)) > 380)
    assert primary.run("docker ps -q") == container


def test_size_without_room_is_refused(cluster):
    with pytest.raises(CommandError, match="it has no room"):
        deploy(cluster.nodes[0], "100G")


@pytest.mark.parametrize("means", ["command", "stack file"])
def test_converts_in_both_directions(cluster, writers, means):
    primary, _, _ = roles(cluster)
    deploy(primary, None)
    primary.run(f"swarmpy volume replicate --off {VOLUME}")
    writers.check()
    assert not current_copies(primary)
    if means == "command":
        primary.run(f"swarmpy volume replicate {VOLUME} --size 448M")
    else:
        deploy(primary, "448M")
    assert roles(cluster)[0] is primary


def test_export_and_import_cover_both_copies(cluster, writers):
    primary, secondary, _ = roles(cluster)
    primary.run("swarmpy service scale site_db=0")
    wait_for("the task to stop", lambda: not primary.run("docker ps -q"))
    primary.run(f"swarmpy volume export {VOLUME} /var/lib/data.tar")
    primary.run(f"rm -r /var/lib/docker/volumes/{VOLUME}/_data/base")
    primary.run(f"swarmpy volume import --overwrite {VOLUME} /var/lib/data.tar && rm /var/lib/data.tar")
    primary.run(f"swarmpy volume use --node {secondary.name} {VOLUME}")
    primary.run("swarmpy service scale -d site_db=1")
    takes_over(secondary, writers)


def test_snapshot_is_restored_to_both_copies(cluster, writers):
    primary, secondary, _ = roles(cluster)
    cluster.configure_snapshots(primary)
    with writers.paused():
        primary.run("swarmpy snapshot create", 400)
        writers.query("DROP TABLE rows")
        primary.run(f"swarmpy snapshot restore --overwrite {VOLUME}", 400)
    writers.check()
    primary.run(f"swarmpy volume use --node {secondary.name} {VOLUME}")
    takes_over(secondary, writers)


def test_a_rollback_with_data_reaches_both_copies(cluster, writers):
    primary, secondary, _ = roles(cluster)
    job = "--mode replicated-job --label com.docker.stack.namespace=site --no-resolve-image --entrypoint true"
    with writers.paused():
        primary.run(f"swarmpy service create --name site_migrate {job} {IMAGE}", 400)
        writers.query("DROP TABLE rows")
        primary.run("swarmpy stack rollback --data site && swarmpy service rm site_migrate", 400)
    writers.check()
    primary.run(f"swarmpy volume use --node {secondary.name} {VOLUME}")
    takes_over(secondary, writers)


def test_second_volume_is_replicated_and_removed(cluster):
    primary, _, _ = roles(cluster)
    primary.run("echo kept >$(docker volume inspect -f '{{.Mountpoint}}' $(docker volume create other))/file")
    primary.run("swarmpy volume replicate other --size 320M")
    assert primary.run("swarmpy volume export other - | tar -xO ./file") == "kept\n"
    primary.run("swarmpy volume rm --force other")
    copies = "ls /var/lib/docker/swarmpy-replicas || true"
    wait_for("its copies to go", lambda: sum(len(node.run(copies).split()) for node in cluster.nodes) == 2)
    assert "other" not in primary.run("swarmpy volume ls")


def test_fails_over_through_wireguard(cluster, writers):
    primary, secondary, third = roles(cluster)
    doctor = "swarmpy doctor --cluster || true"
    assert "Replication is not encrypted" in third.run(doctor)
    on_each(cluster.nodes, lambda node: node.run("modprobe tun"))
    third.run("swarmpy swarm update --underlay wireguard")
    wait_for("the tunnel to be used", lambda: secondary.address not in primary.run("drbdsetup show all"))
    assert roles(cluster)[0] is primary
    assert "Replication is not encrypted" not in third.run(doctor)
    with primary.cut_off():
        takes_over(secondary, writers)
    roles(cluster, 900)  # wireguard-go in User-mode Linux may resync less than 1 MB/s
    third.run("swarmpy swarm update --underlay plain")
    wait_for("the plain network to be used", lambda: primary.address in secondary.run("drbdsetup show all"))


def test_copy_that_is_away_for_ten_minutes_is_replaced(cluster):
    primary, secondary, third = roles(cluster)
    with secondary.powered_off():
        assert roles(cluster, 900)[:2] == (primary, third)
    wait_for("the old copy to go", lambda: not secondary.run("ls /var/lib/docker/swarmpy-replicas"))


def test_copy_of_a_removed_node_is_replaced(cluster):
    primary, secondary, third = roles(cluster)
    primary.run(f"swarmpy node demote {secondary.name}")
    wait_for("the demotion", lambda: not secondary.api("/info")["Swarm"]["ControlAvailable"])
    secondary.run("swarmpy swarm leave")
    wait_for("the removal", lambda: primary.run(f"swarmpy node rm --force {secondary.name}"))
    assert roles(cluster)[:2] == (primary, third)
    cluster.join(secondary, primary)


@pytest.mark.parametrize("role", ["primary", "secondary"])
@pytest.mark.parametrize("fault", faults.ALL)
def test_writes_go_on_through_the_fault_campaign(cluster, writers, fault, role):
    """The fault outlasts every failure detector, and writes must go on while it is still there."""
    primary, secondary, _ = roles(cluster)
    with fault(cluster, *((primary, secondary) if role == "primary" else (secondary, primary))):
        time.sleep(25)
        writers.wait_for_progress()
    cluster.wait_ready()
    roles(cluster)


@pytest.mark.parametrize("round", range(20))
def test_random_power_cut_or_partition(cluster, round):
    """The second fault may strike during a failover or a resync."""
    chance = random.Random(f"{os.environ.get('SEED', '1')}/{round}")
    holders = roles(cluster)[:2]
    for node in (chance.choice(holders), chance.choice(cluster.nodes))[: chance.choice((1, 1, 2))]:
        with chance.choice((Node.powered_off, Node.cut_off))(node):
            time.sleep(chance.uniform(1, 25))
        time.sleep(chance.uniform(0, 5))
