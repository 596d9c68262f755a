"""Disk space on real Engines: usage figures, the removal of images, log rotation, and small file systems."""

import io
import json
import os
import signal
import tarfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import docker
import pytest

from swarmpy.lab import images as lab_images
from swarmpy.lab import lab as labs
from swarmpy.lab import nodes
from swarmpy.lab.layout import REGISTRY
from swarmpy.lab.preflight import find_busybox
from tests.e2e.cluster import Cluster, wait_until
from tests.e2e.images import listed, log, read_file
from tests.e2e.stacks import write
from tests.plugins.debian13 import ENGINE_DIR

pytestmark = pytest.mark.lab

ROTATION = {"Type": "json-file", "Config": {"max-file": "5", "max-size": "20m"}}
DEPLOYMENTS = int(os.environ.get("SWARMPY_DISK_DEPLOYMENTS", "100"))
"""An even number, 12 or more."""
QUICK = ("--update-monitor", "1ms", "--rollback-monitor", "1ms")
STACK = """
services:
  app:
    image: %s
    deploy:
      placement: {constraints: [node.hostname==w1]}
      update_config: {order: start-first, monitor: 1ms}
"""
NOISE = "i=0; while :; do yes $i-$(printf %04000d 0) | head -n 500; i=$((i+1)); sleep 0.5; done"
"""Writes 2 MB twice a second."""


@pytest.fixture
def pair(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A manager and a worker that the test may damage."""
    name, engine_dir = f"disks-{os.getpid()}", getattr(request, "param", None)
    cluster = Cluster(labs.up(name, print, managers=1, workers=1, owned=True, engine_dir=engine_dir))
    try:
        yield cluster
    finally:
        print(*(log(cluster, name)[-3000:] for name in ("m1", "w1")), sep="\n\n")
        labs.down(cluster.lab.name, print)


def engine_of(cluster: Cluster, node: str) -> closing[docker.APIClient]:
    return closing(docker.APIClient(base_url=cluster.socket(node, "ENGINE_HOST"), timeout=120))


def make_image(cluster: Cluster, name: str, version: str, megabytes: int = 0, files: int = 0) -> str:
    """Load a small image that sleeps into m1's Engine, and copy it to the registry if it is named so."""
    contents = {"version": version.encode(), "data": os.urandom(megabytes * 10**6)}
    contents |= {f"file-{version}-{number}": b"" for number in range(files)}
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as tar:
        for path, data in contents.items():
            entry = tarfile.TarInfo(path)
            entry.size = len(data)
            tar.addfile(entry, io.BytesIO(data))
    base = lab_images._base_layer(find_busybox())
    image = lab_images.Image(
        name, (base, layer.getvalue()), ("sleep", "9999"), settings={"StopSignal": "KILL"}
    )
    with engine_of(cluster, "m1") as engine:
        list(engine.load_image(lab_images.bundle([image])))
        if name.startswith("registry:"):
            assert "error" not in engine.push(name)
            engine.remove_image(name)
    return name


def image_ids(cluster: Cluster, node: str) -> set[str]:
    return set(cluster.engine("images", "-aq", "--no-trunc", node=node).stdout.split())


def inspect(cluster: Cluster, service: str, node: str) -> dict:
    wait_until(lambda: len(cluster.container_ids(service, node)) == 1, 30, f"{service} runs on {node}")
    return json.loads(cluster.engine("inspect", *cluster.container_ids(service, node), node=node).stdout)[0]


def df(cluster: Cluster) -> dict[str, dict]:
    reply = json.loads(cluster.swarmpy("system", "df", "--format", "json").stdout)
    return {node["name"]: node for node in reply["nodes"]}


def restart_engine(cluster: Cluster, node: str, script: str) -> None:
    """Stop the node's Engine, run a script on the node, and start the Engine again."""
    lab, member = cluster.lab, cluster.lab.node(node)
    nodes.signal_program(lab, member, "engine", signal.SIGTERM)
    wait_until(lambda: nodes.find_program(lab, member, "engine") is None, 30, "the Engine stops")
    cluster.exec_on(node, "sh", "-ec", script)
    cluster.start(node, "engine")


def shrink_engine(cluster: Cluster, options: str) -> None:
    restart_engine(cluster, "w1", f"mount -t tmpfs -o {options} small /var/lib/docker")
    wait_until(lambda: df(cluster)["w1"]["usage"], 30, "w1 reports its disks")


def fill(cluster: Cluster, node: str, directory: str) -> None:
    cluster.exec_on(node, "sh", "-c", f"cat /dev/zero > {directory}/ballast; true")


@pytest.mark.full
def test_prune_removes_only_what_swarmpy_pulled_and_no_longer_needs(cluster: Cluster) -> None:
    old, tagged, previous, current = (
        make_image(cluster, f"registry:5000/disks:{version}", version) for version in "1234"
    )
    cluster.create("app", "--constraint", "node.hostname==w1", *QUICK, image=old)
    first = inspect(cluster, "app", "w1")
    assert first["HostConfig"]["LogConfig"] == ROTATION
    cluster.swarmpy("service", "update", "--image", tagged, "app")
    cluster.engine("tag", inspect(cluster, "app", "w1")["Image"], "mine", node="w1")
    for image in (previous, current):
        cluster.swarmpy("service", "update", "--image", image, "app")
    before = image_ids(cluster, "w1")

    planned = cluster.swarmpy("system", "prune", "--dry-run").stdout
    assert planned.count("w1: would remove registry:5000/disks@") == 1
    assert image_ids(cluster, "w1") == before
    assert "w1: removed registry:5000/disks@" in cluster.swarmpy("system", "prune", node="m2").stdout
    assert first["Image"] not in image_ids(cluster, "w1")
    assert cluster.engine("images", "-q", "registry:5000/disks", node="w1").stdout.count("\n") == 3
    assert all(
        row[key].endswith("%") for row in cluster.nodes().values() for key in ("CPU", "Memory", "Disk")
    )
    assert "Automatic cleanup: from 85%" in cluster.swarmpy("system", "df").stdout
    cluster.engine("rmi", "mine", node="w1")


@pytest.mark.full
@pytest.mark.timeout(1800)
def test_a_small_disk_takes_100_deployments_and_a_noisy_logger(pair: Cluster) -> None:
    shrink_engine(pair, "size=256m")
    pair.engine("pull", make_image(pair, "registry:5000/mine:1", "mine", 6), node="w1")
    pair.engine("volume", "create", "mine", node="w1")
    users = image_ids(pair, "w1")
    pair.create("noisy", "--constraint", "node.hostname==w1", command=("sh", "-c", NOISE), image="busybox")
    noisy, peak = inspect(pair, "noisy", "w1")["Id"], 0.0
    small = f"/proc/{nodes.init_process(pair.lab, pair.lab.node('w1')).pid}/root/var/lib/docker"

    def publish(number: int) -> str:
        if number % 2:
            return make_image(pair, f"registry:5000/app:{number}", str(number), 6)
        pair.swarmpy("image", "push", "-q", image := make_image(pair, f"app:{number}", str(number), 6))
        return image

    image = publish(1)
    for number in range(1, DEPLOYMENTS + 1):
        with ThreadPoolExecutor() as pool:
            following = pool.submit(publish, number + 1)
            pair.swarmpy("stack", "deploy", "--detach=false", "-c", "-", "shop", stdin=STACK % image)
        image = following.result()
        peak = max(peak, 1 - os.statvfs(small).f_bavail / os.statvfs(small).f_blocks)
        if number == DEPLOYMENTS // 2:  # the ledger must survive this
            pair.kill("w1", "daemon")
            pair.start("w1", "daemon")
    print(f"peak use: {peak:.0%}; cleanups: {log(pair, 'm1').count('disk cleaned up')}")

    assert peak < 0.95
    assert (
        "no space left"
        not in log(pair, "w1") + pair.swarmpy("service", "ps", "--no-trunc", "shop_app").stdout
    )
    assert pair.container_ids("noisy", "w1") == [noisy]
    assert 80e6 <= df(pair)["w1"]["log_bytes"] <= 101e6
    assert users <= image_ids(pair, "w1")
    assert pair.engine("volume", "ls", "-q", node="w1").stdout == "mine\n"

    pair.swarmpy("system", "prune")
    assert len(listed(pair)) == 5, "the managers keep the pushed images of the last ten releases"
    assert len(pair.engine("images", "-q", "registry:5000/app", node="w1").stdout.split()) == 5
    nodes.kill_program(pair.lab, pair.lab.node(REGISTRY), "registry")
    for release in (
        str(DEPLOYMENTS - 7),
        str(DEPLOYMENTS - 6),
    ):  # from the node's own copy, and from the manager
        pair.swarmpy("stack", "rollback", "--to", release, "--detach=false", "shop")
        wait_until(lambda: len(pair.container_ids("shop_app", "w1")) == 1, 30, "the old task stops")
        assert read_file(pair, "shop_app", "w1") == release


@pytest.mark.full
def test_a_nearly_full_node_gets_only_tasks_that_need_it(pair: Cluster) -> None:
    shrink_engine(pair, "size=256m,nr_inodes=6000")
    pair.swarmpy("swarm", "update", "--disk-threshold", "off")
    pair.create(
        "app",
        "--constraint",
        "node.hostname==w1",
        *QUICK,
        image=make_image(pair, "registry:5000/a:0", "0", files=2500),
    )
    oldest = inspect(pair, "app", "w1")["Image"]
    for version in "12":
        pair.swarmpy(
            "service", "update", "--image", make_image(pair, f"registry:5000/a:{version}", version), "app"
        )
    pair.exec_on("w1", "sh", "-c", "cd /var/lib/docker; seq $(($(stat -fc %d .) - 250)) | xargs touch")
    wait_until(lambda: "has almost no inodes" in pair.swarmpy("explain", "w1").stdout, 30, "w1 is full")

    pair.create("anywhere", "--replicas", "3", image="registry:5000/a:2")
    assert {task["Node"] for task in pair.wait_running("anywhere", 3)} == {"m1"}
    assert "only tasks that cannot run elsewhere" in pair.swarmpy("explain", "anywhere").stdout
    pair.create("pinned", "--constraint", "node.hostname==w1", image="registry:5000/a:2")
    pair.wait_running("pinned", 1)
    assert oldest in image_ids(pair, "w1")

    pair.swarmpy("swarm", "update", "--disk-threshold", "85")
    wait_until(lambda: not df(pair)["w1"]["disk_state"], 30, "the cleanup frees inodes")
    assert oldest not in image_ids(pair, "w1")
    pair.swarmpy("service", "scale", "anywhere=4")
    assert "w1" in {task["Node"] for task in pair.wait_running("anywhere", 4)}

    pair.kill("w1", "node")
    wait_until(lambda: pair.nodes()["w1"]["Status"] == "Down", 30, "w1 is down")
    assert pair.nodes()["w1"]["Disk"] == "-"
    assert "no figures from w1: node w1 is down" in pair.swarmpy("system", "df").stderr
    pruned = pair.swarmpy("system", "prune", check=False)
    assert (pruned.returncode, "w1 was not pruned: node w1 is down" in pruned.stderr) == (1, True)


@pytest.mark.full
def test_the_only_manager_loses_nothing_on_a_full_disk(pair: Cluster) -> None:
    state = "/var/lib/swarmpy"
    pair.kill("m1", "daemon")
    script = f"cp -a {state} /run/state; mount -t tmpfs -o size=320m,mode=700 small {state}; cp -a /run/state/. {state}"
    pair.exec_on("m1", "sh", "-ec", script)
    pair.start("m1", "daemon")
    wait_until(pair._is_healthy, 45, "m1 runs on a small disk")
    pair.swarmpy("image", "push", make_image(pair, "app:1", "1", 1))
    pair.create("app", "--mode", "global", image="app:1")
    pair.wait_running("app", 2)
    containers = {node: pair.containers("app", node) for node in ("m1", "w1")}

    fill(pair, "m1", state)
    pushed = pair.swarmpy("image", "push", make_image(pair, "app:2", "2", 1), check=False)
    assert (pushed.returncode, "free" in pushed.stderr) == (1, True)
    acknowledged = []
    for name in map("c{}".format, range(50)):
        done = pair.swarmpy("config", "create", name, "-", stdin="x" * 2000, check=False)
        if done.returncode:
            break
        acknowledged.append(name)
    wait_until(lambda: "disk is full" in pair.swarmpy("info", check=False).stdout, 30, "m1 names the cause")
    pair.kill("m1", "daemon")
    pair.start("m1", "daemon")

    pair.exec_on("m1", "rm", f"{state}/ballast")
    wait_until(pair._is_healthy, 60, "m1 recovers by itself")
    assert set(acknowledged) <= set(pair.swarmpy("config", "ls", "--format", "{{.Name}}").stdout.split())
    assert {node: pair.containers("app", node) for node in containers} == containers
    assert [row["Copies"] for row in listed(pair).values()] == ["1"]
    pair.swarmpy("image", "push", "app:2")
    pair.swarmpy("service", "update", "--image", "app:2", *QUICK, "app")
    assert read_file(pair, "app", "w1") == "2"


@pytest.mark.full
def test_log_settings_of_the_service_the_cluster_and_the_engine(pair: Cluster) -> None:
    def config_of(name: str, *flags: str) -> dict:
        pair.create(name, "--constraint", "node.hostname==w1", *flags, image="sleeper")
        return inspect(pair, name, "w1")["HostConfig"]["LogConfig"]

    assert config_of("named", "--log-driver", "json-file") == ROTATION
    assert config_of("local", "--log-driver", "local") == {"Type": "local", "Config": {}}
    assert config_of("own", "--log-driver", "json-file", "--log-opt", "tag=a")["Config"] == {"tag": "a"}
    pair.swarmpy("swarm", "update", "--log-driver", "local", "--log-opt", "max-file=2")
    pair.docker("swarm", "update", "--task-history-limit", "4")
    assert config_of("default") == {"Type": "local", "Config": {"max-file": "2"}}
    pair.swarmpy("swarm", "update", "--log-driver", "", "--log-rotation", "off")
    assert config_of("off") == {"Type": "json-file", "Config": {}}
    pair.swarmpy("swarm", "update", "--log-rotation", "on")

    lines = "seq 12000 | sed s/$/-$(printf %04000d 0)/; sleep 9999"
    pair.create("long", "--constraint", "node.hostname==w1", image="busybox", command=("sh", "-c", lines))

    def numbers() -> list[str]:
        return [
            line.partition("-")[0] for line in pair.swarmpy("service", "logs", "--raw", "long").stdout.split()
        ]

    wait_until(lambda: "12000" in numbers(), 60, "48 MB are logged")
    assert numbers() == [str(number) for number in range(1, 12001)]
    assert pair.exec_on("w1", "test", "-e", inspect(pair, "long", "w1")["LogPath"] + ".2").returncode == 0

    restart_engine(pair, "w1", """sed -i '1a "log-opts": {"max-size": "1g"},' /etc/docker/daemon.json""")
    assert config_of("engine") == {"Type": "json-file", "Config": {"max-size": "1g"}}
    assert "swarmpy-log" not in pair.engine("ps", "-a", node="w1").stdout


def check_builds(cluster: Cluster, directory: Path) -> None:
    """Build as a user and as swarmpy. A prune must leave all of the first, and the last of the second."""

    def project(version: str) -> str:
        stages = f"FROM sleeper AS a\nRUN echo {version} > /version\nFROM sleeper\nCOPY --from=a /version /\n"
        compose = f"services: {{app: {{image: 'app:{version}', build: ., deploy: {{replicas: 0}}}}}}"
        return write(directory, {"Dockerfile": stages + "ENV A=1\n", "compose.yaml": compose})

    def contents() -> set[str]:
        with engine_of(cluster, "m1") as engine:
            return image_ids(cluster, "m1") | {item["ID"] for item in engine.df()["BuildCache"] or ()}

    cluster.swarmpy("swarm", "update", "--release-history-limit", "1")
    project("mine")
    cluster.engine("build", "-t", "mine", str(directory), node="m1")
    users = contents()
    cluster.swarmpy("stack", "deploy", "--build", "--detach=false", "-c", project("1"), "shop", seconds=90)
    first = contents() - users
    for version in "234":
        cluster.swarmpy("stack", "deploy", "--build", "--detach=false", "-c", project(version), "shop")
    print(cluster.swarmpy("system", "prune").stdout)
    assert (users - contents(), first & contents(), len(first) > 1) == (set(), set(), True)
    tags = cluster.engine("images", "--format", "{{.Tag}}", "app", node="m1").stdout.split()
    assert sorted(tags) == ["3", "4"]


@pytest.mark.full
def test_prune_removes_own_classic_builds(pair: Cluster, tmp_path: Path) -> None:
    check_builds(pair, tmp_path)


@pytest.mark.full
@pytest.mark.debian13
@pytest.mark.parametrize("pair", [ENGINE_DIR], ids=["debian13"], indirect=True)
def test_prune_removes_own_buildkit_cache(pair: Cluster, tmp_path: Path) -> None:
    check_builds(pair, tmp_path)


@pytest.mark.full
@pytest.mark.debian13
@pytest.mark.parametrize("pair", [ENGINE_DIR], ids=["debian13"], indirect=True)
def test_prune_with_the_containerd_image_store(pair: Cluster) -> None:
    edit = "/storage-driver/d; /containerd-snapshotter/s/false/true/"
    restart_engine(pair, "w1", f"sed -i '{edit}' /etc/docker/daemon.json")
    pair.engine("pull", make_image(pair, "registry:5000/app:mine", "mine"), node="w1")
    pair.swarmpy("image", "push", make_image(pair, "app:1", "1"))
    pair.create("app", "--constraint", "node.hostname==w1", *QUICK, image="app:1")
    used = [inspect(pair, "app", "w1")["Image"]]
    for version in "234":
        image = make_image(pair, f"registry:5000/app:{version}", version)
        pair.swarmpy("service", "update", "--image", image, "app")
        used.append(inspect(pair, "app", "w1")["Image"])
    before = image_ids(pair, "w1")
    print(pair.swarmpy("system", "prune").stdout)
    assert before - image_ids(pair, "w1") == set(used[:2])
    assert pair.swarmpy("system", "prune").stdout == "Nothing to remove\n"
