"""`swarmpy image` and `stack deploy --build` on real Engines."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from swarmpy.lab import lab as labs
from tests.cli.ssh.server import Ssh
from tests.e2e.cluster import Cluster, wait_until
from tests.e2e.images import listed, loaded, log, read_file, stored

pytestmark = pytest.mark.lab

APP = "team/app:latest"
SLOW_DOWN = """
add table inet slow
add chain inet slow input { type filter hook input priority 0; }
add rule inet slow input meta length > 1000 limit rate over 1 mbytes/second burst 256 kbytes drop
"""


def build(cluster: Cluster, directory: Path, version: str, *, megabytes: int = 1) -> str:
    """Build APP on m1 with one large layer that versions share, and return its ID."""
    if not (data := directory / "data").exists():
        data.write_bytes(os.urandom(megabytes * 10**6))
    (directory / "version").write_text(version)
    (directory / "Dockerfile").write_text("FROM sleeper\nCOPY data /\nCOPY version /\n")
    return cluster.engine("build", "-q", "-t", APP, str(directory), node="m1").stdout.strip()


@contextmanager
def slow_downloads(cluster: Cluster, node: str) -> Iterator[None]:
    cluster.exec_on(node, "nft", SLOW_DOWN)
    try:
        yield
    finally:
        cluster.exec_on(node, "nft", "delete table inet slow")


@pytest.mark.full
def test_push_update_rollback_and_prune(cluster: Cluster, tmp_path: Path) -> None:
    missing = cluster.swarmpy("image", "push", "absent", check=False)
    assert (missing.returncode, "is not in this node's Engine" in missing.stderr) == (1, True)
    first = build(cluster, tmp_path, "1")
    assert cluster.swarmpy("image", "push", "team/app").stdout == f"{APP}@{first}\n"
    placement = ["--constraint", "node.hostname==w1", "--update-monitor", "1ms", "--rollback-monitor", "1ms"]
    created = cluster.docker("service", "create", "-d", "--name", "app", *placement, "team/app", node="m2")
    assert created.stderr == ""
    cluster.wait_running("app", 1)
    assert read_file(cluster, "app", "w1") == "1"

    second = build(cluster, tmp_path, "2")
    cluster.swarmpy("image", "push", APP)
    cluster.swarmpy("service", "update", "--image", APP, "app")
    assert read_file(cluster, "app", "w1") == "2"
    assert f"image={second[7:]} layers=4 reused=3" in log(cluster, "w1")
    assert "cannot read image layers directly" not in log(cluster, "m1")

    third = build(cluster, tmp_path, "3")
    cluster.swarmpy("image", "push", APP)
    rows = listed(cluster)
    assert {key: (row["Name"], row["Copies"], row["Nodes"], row["Users"]) for key, row in rows.items()} == {
        first: (f"{APP} (old)", "3", "m1, w1", "app (rollback)"),
        second: (f"{APP} (old)", "3", "m1, w1", "app"),
        third: (APP, "3", "m1", ""),
    }
    assert f"Would remove {APP} ({third[7:19]})" in cluster.swarmpy("image", "prune", "--dry-run").stdout
    assert listed(cluster).keys() == {first, second, third}
    cluster.swarmpy("image", "prune")
    assert listed(cluster).keys() == loaded(cluster, "m1") == {first, second}
    assert cluster.engine("images", "-q", "--no-trunc", APP, node="m1").stdout.strip() == third

    for container in cluster.engine("ps", "-aq", "--filter", "status=exited", node="w1").stdout.split():
        cluster.engine("rm", container, node="w1")
    for node in ("m1", "w1"):
        cluster.engine("rmi", f"swarmpy.invalid/pushed:{first[7:]}", node=node)
    cluster.swarmpy("service", "rollback", "app")
    assert read_file(cluster, "app", "w1") == "1"

    cluster.swarmpy("service", "rm", "app")
    wait_until(
        lambda: not cluster.swarmpy("image", "prune", check=False).returncode and not listed(cluster),
        30,
        "pruned",
    )
    assert loaded(cluster, "w1") == set()
    wait_until(
        lambda: not any(stored(cluster, node) for node in cluster.managers), 30, "the stores are empty"
    )


@pytest.mark.full
@pytest.mark.destructive
def test_interruptions_repair_loss_of_the_builder_and_a_late_joiner(cluster: Cluster, tmp_path: Path) -> None:
    cluster.swarmpy("swarm", "update", "--dispatcher-heartbeat", "20s")
    cluster.swarmpy("leave", node="w2")
    image = build(cluster, tmp_path, "1", megabytes=30)

    push = [
        sys.executable,
        "-m",
        "swarmpy",
        "-H",
        cluster.socket("m1", "SWARMPY_HOST"),
        "image",
        "push",
        "-q",
        APP,
    ]
    with slow_downloads(cluster, "m2"), subprocess.Popen(push) as interrupted:
        wait_until(lambda: stored(cluster, "m2"), 30, "the copy has begun")
        interrupted.kill()
    wait_until(lambda: not any(stored(cluster, node) for node in cluster.managers), 30, "nothing is left")
    assert listed(cluster) == {}

    cluster.kill("m3", "daemon")
    assert "will copy the image once it can" in cluster.swarmpy("image", "push", APP).stderr
    cluster.start("m3", "daemon")
    wait_until(lambda: listed(cluster)[image]["Copies"] == "3", 60, "m3 has repaired its store")

    with slow_downloads(cluster, "w1"):
        cluster.create("slow", "--constraint", "node.hostname==w1", image=APP)
        wait_until(
            lambda: "fetching the image: " in cluster.swarmpy("explain", "slow").stdout, 30, "progress"
        )
        cluster.swarmpy("service", "rm", "slow")
        leftovers = ["sh", "-c", "ls /var/lib/docker/tmp | grep docker-import"]
        wait_until(
            lambda: cluster.exec_on("w1", *leftovers, check=False).returncode, 30, "the load has ended"
        )
    assert loaded(cluster, "w1") == set()

    token = cluster.swarmpy("join-token", "-q", "worker").stdout.strip()
    cluster.kill("m1", "node")
    wait_until(lambda: not cluster.swarmpy("node", "ls", node="m2", check=False).returncode, 45, "a leader")
    cluster.swarmpy("join", "--token", token, f"{cluster.lab.node('m2').address}:2377", node="w2")
    damaged = max(stored(cluster, "m2"), key=lambda path: path.stat().st_size)
    content = damaged.read_bytes()
    damaged.write_bytes(content[:-1] + b"x")
    cluster.swarmpy("service", "create", "-d", "--name", "app", "--mode", "global", APP, node="m2")
    for node in ("m2", "m3", "w1", "w2"):
        wait_until(lambda on=node: cluster.container_ids("app", on), 60, f"the task runs on {node}")
        assert loaded(cluster, node) == {image}
    wait_until(lambda: damaged.exists() and damaged.read_bytes() == content, 30, "the blob is repaired")


STACK = """
services:
  Web:
    build:
      context: app
      target: final
      args: {GREETING: hello}
      labels: {team: a}
    deploy:
      mode: global
      placement: {constraints: [node.role==worker]}
      update_config: {parallelism: 0, monitor: 1ms}
  inline:
    image: tool:1
    build:
      context: app
      dockerfile_inline: |
        FROM sleeper
        COPY . /src
    deploy: {replicas: 0}
"""
DOCKERFILE = """
FROM sleeper AS final
ARG GREETING
ENV GREETING=$GREETING
COPY . /src
FROM absent
"""


def test_stack_deploy_builds_and_pushes(cluster: Cluster, tmp_path: Path) -> None:
    def deploy(*flags: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        args = ["stack", "deploy", "-c", str(tmp_path / "compose.yaml"), *flags, "s"]
        return cluster.swarmpy(*args, check=check, seconds=90)

    (app := tmp_path / "app").mkdir()
    (tmp_path / "compose.yaml").write_text(STACK)
    for name, text in {"Dockerfile": DOCKERFILE, "version": "1", "key": "", ".dockerignore": "key\n"}.items():
        (app / name).write_text(text)
    assert "service Web has not been built: deploy with --build" in deploy(check=False).stderr
    deploy("--build")
    (container,) = cluster.container_ids("s_Web", "w2")
    script = "echo $GREETING $(cat /src/version) $(ls /src)"
    assert (
        cluster.engine("exec", container, "sh", "-c", script, node="w2").stdout
        == "hello 1 Dockerfile version\n"
    )

    assert "Stack s is up to date" in deploy("--build", "-d").stdout
    unbuilt = deploy("-d")
    assert (unbuilt.stdout, unbuilt.stderr) == ("Stack s is up to date\n", "")
    pushed = listed(cluster).keys()
    (app / "version").write_text("2")
    assert "~ service s_Web (restarts 2 tasks)" in deploy("--build", "--plan").stdout
    (app / "Dockerfile").write_text("FROM sleeper AS final\nCOPY absent /\n")
    failed = deploy("--build", "-q", check=False)
    assert (failed.returncode, failed.stderr.splitlines()[-1]) == (1, "Nothing was changed.")
    assert (listed(cluster).keys(), cluster.container_ids("s_Web", "w2")) == (pushed, [container])

    (app / "Dockerfile").write_text(DOCKERFILE)
    deploy("--build", "-q")
    assert read_file(cluster, "s_Web", "w1", "/src/version") == "2"


@pytest.mark.ssh
@pytest.mark.full
def test_a_build_over_ssh_runs_on_that_manager(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ssh = Ssh(tmp_path / "ssh")
    ssh.add_host("m2", enter=labs.node_command(cluster.lab, cluster.lab.node("m2"), []), setup="")
    monkeypatch.setenv("PATH", ssh.path)
    (app := tmp_path / "app").mkdir()
    (app / "data").write_bytes(os.urandom(3 << 20))
    (app / "Dockerfile").write_text("FROM sleeper\nCOPY data /\n")
    (app / "compose.yaml").write_text("services: {a: {build: ., deploy: {update_config: {monitor: 1ms}}}}")
    cluster.swarmpy(
        "-H",
        "ssh://root@m2",
        "stack",
        "deploy",
        "--build",
        "-c",
        str(app / "compose.yaml"),
        "far",
        seconds=90,
    )
    assert len(cluster.tasks("far_a")) == 1
    assert [bool(cluster.engine("images", "-q", "far-a", node=node).stdout) for node in ("m1", "m2")] == [
        False,
        True,
    ]


@pytest.mark.full
def test_an_import_keeps_the_image_that_a_rollback_returned_to(cluster: Cluster, tmp_path: Path) -> None:
    def running() -> str:
        spec = json.loads(cluster.swarmpy("service", "inspect", "app").stdout)[0]["Spec"]
        return str(spec["TaskTemplate"]["ContainerSpec"]["Image"])

    first = build(cluster, tmp_path, "1")
    cluster.swarmpy("image", "push", APP)
    cluster.swarmpy("service", "create", "--detach", "--name", "app", "--replicas", "0", APP)
    tag, out = f"swarmpy.invalid/pushed:{first[7:]}", tmp_path / "out"
    build(cluster, tmp_path, "2")
    cluster.swarmpy("image", "push", APP)
    cluster.swarmpy("service", "update", "--detach", "--image", APP, "app")
    cluster.swarmpy("service", "rollback", "--detach", "app")
    cluster.swarmpy("import", "--from", cluster.socket("m1", "SWARMPY_HOST"), str(out))
    assert f"docker save -o image.tar {tag}" in (out / "report.txt").read_text()
    cluster.swarmpy("service", "rm", "app")
    deploy = ("stack", "deploy", "--detach", "-c", f"{out}/stacks/standalone.yaml", "standalone")
    cluster.swarmpy(*deploy)
    assert running() == f"{APP}@{first}"
