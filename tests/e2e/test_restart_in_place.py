"""After a crash or a reboot, a Compose service's container starts again with its files."""

import json
import signal
import time
from functools import partial

import pytest

from swarmpy.lab import nodes
from tests.e2e.cluster import Cluster, wait_until
from tests.e2e.deployer import Deployer
from tests.e2e.private_labs import pair
from tests.e2e.stacks import BUSYBOX
from tests.e2e.traffic import http_get

__all__ = ["pair"]

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.engines, pytest.mark.timeout(400)]
WAIT = "trap 'exit 0' TERM; until rm /crash 2>/dev/null; do sleep 0.2; done; exit 3"
COUNT = "echo x >>/runs; echo run $$(wc -l </runs)"
FILE = """
services:
  app:
    image: {image}
    command: [sh, -c, "{count}; echo x >>/unnamed/runs; httpd -p 80 -h /; {wait}"]
    hostname: shop
    networks: [front, back]
    secrets: [key]
    volumes: [/unnamed, ./files:/files:ro, /var/run/docker.sock:/run/docker.sock:ro]
    post_start: [{{command: [sh, -c, "echo x >>/hooks"]}}]
  client:
    image: {image}
    command: [sh, -c, "{count}; {wait}"]
    networks: [back]
  locked:
    image: {image}
    command: [sh, -c, "mkdir /lock || exit 1; {wait}"]
  swarm:
    image: {image}
    command: [sh, -c, "{count}; {wait}"]
    deploy: {{restart_policy: {{delay: 1s}}}}
networks: {{front: {{}}, back: {{}}}}
secrets: {{key: {{file: ./key}}}}
"""
PORTS = """
services:
  overlay: &service
    image: {image}
    command: [sh, -c, "{count}; cp /runs /index.html; httpd -p 80 -h /; {wait}"]
    ports: [{{target: 80, published: 8301, mode: host}}]
    restart: always
    deploy: {{placement: {{constraints: [node.hostname==w1]}}}}
  bridged:
    <<: *service
    ports: [{{target: 80, published: 8302, mode: host}}]
    network_mode: bridge
"""


def running(cluster: Cluster, service: str) -> tuple[str, str]:
    """Return the IDs of the service's running task and of its container, or two empty strings."""
    listed = cluster.swarmpy("service", "ps", "-q", f"s_{service}", check=False).stdout.split()
    tasks = json.loads(cluster.docker("inspect", "--type=task", *listed).stdout) if listed else []
    for task in tasks:
        if task["Status"]["State"] == task["DesiredState"] == "running":
            return task["ID"], task["Status"]["ContainerStatus"]["ContainerID"]
    return "", ""


def next_run(cluster: Cluster, service: str, before: tuple[str, str]) -> tuple[str, str]:
    wait_until(lambda: running(cluster, service)[0] not in ("", before[0]), 120, f"{service} runs again")
    return running(cluster, service)


def test_container_starts_again_with_its_files(pair: Cluster, tmp_path) -> None:
    cluster, user = pair, Deployer(pair, tmp_path, "s", "docker-socket")
    (user.folder / "key").write_text("open sesame\n")
    (user.folder / "files").mkdir()
    (user.folder / "files/a").write_text("shipped")
    (user.folder / "compose.yaml").write_text(FILE.format(image=BUSYBOX, count=COUNT, wait=WAIT))
    user.run("stack", "deploy", "--detach=false", "-c", str(user.folder / "compose.yaml"), "s")
    first = {name: running(cluster, name) for name in ("app", "client", "locked", "swarm")}

    def check_app(runs: int) -> None:
        found = user.shell("app", "wc -l </runs; wc -l </hooks; hostname; cat /run/secrets/key /files/a")
        assert found.splitlines() == [str(runs), "1", "shop", "open sesame", "shipped"]
        assert user.shell("app", "test -S /run/docker.sock && wc -l </unnamed/runs") == str(runs)
        fetch = "timeout 3 wget -qO- http://app/runs | wc -l"
        wait_until(lambda: user.shell("client", fetch) == str(runs), 30, "it answers under its name")
        for flags in ((), ("--tail=1",), ("--since=1h",)):
            lines = user.run("service", "logs", "--no-trunc", *flags, "s_app").splitlines()
            printed = [(line.split()[0], line.partition("| ")[2]) for line in lines]
            assert [text for _, text in printed] == [f"run {number + 1}" for number in range(runs)]
            assert len(dict(printed)) == runs, "each line is under its own task"

    for name in ("app", "locked", "swarm"):
        user.shell(name, "touch /crash")
    second = next_run(cluster, "app", first["app"])
    assert second[1] == first["app"][1]
    check_app(2)
    assert "non-zero exit (3)" in user.run("service", "ps", "--no-trunc", "s_app")
    assert cluster.docker("exec", second[1], "hostname").stdout.strip() == "shop"
    [inspected] = json.loads(cluster.docker("inspect", second[1]).stdout)
    assert sorted(inspected["NetworkSettings"]["Networks"]) == ["s_back", "s_front"]
    assert next_run(cluster, "swarm", first["swarm"])[1] != first["swarm"][1]
    wait_until(
        lambda: running(cluster, "locked")[1] not in ("", first["locked"][1]), 120, "the lock is left behind"
    )
    advice = f"swarmpy cp {first['locked'][1][:12]}:PATH"

    def is_advised() -> bool:
        return advice in " ".join(user.run("explain", "--since", "1h", "s_locked").split())

    wait_until(is_advised, 30, "the timeline says where the old files are")
    cluster.swarmpy("cp", f"{first['locked'][1][:12]}:/lock", str(tmp_path / "lock"))
    assert (tmp_path / "lock").is_dir()

    cluster.destructive = True
    for node in ("m1", "w1"):
        cluster.kill(node, "node")
    for node in ("w1", "m1"):
        cluster.start(node, "node")
    third = next_run(cluster, "app", second)
    assert third[1] == second[1]
    assert next_run(cluster, "client", first["client"])[1] == first["client"][1]
    check_app(3)

    user.run("service", "restart", "s_app")
    assert next_run(cluster, "app", third)[1] != third[1]
    assert user.shell("app", "wc -l </runs; wc -l </unnamed/runs").split() == ["1", "4"]


def test_files_outlast_busy_ports_an_engine_restart_and_a_shutdown(pair: Cluster, tmp_path) -> None:
    cluster, lab = pair, pair.lab
    cluster.destructive = True
    (tmp_path / "compose.yaml").write_text(PORTS.format(image=BUSYBOX, count=COUNT, wait=WAIT))
    cluster.swarmpy("stack", "deploy", "--detach=false", "-c", str(tmp_path / "compose.yaml"), "s")
    ports = {"overlay": 8301, "bridged": 8302}
    last = {name: running(cluster, name) for name in ports}

    def check(runs: int) -> None:
        for name, port in ports.items():
            before, last[name] = last[name], next_run(cluster, name, last[name])
            assert last[name][1] == before[1], cluster.swarmpy(
                "service", "ps", "--no-trunc", f"s_{name}"
            ).stdout
            fetch = partial(http_get, cluster, "c1", f"{lab.node('w1').address}:{port}")
            wait_until(lambda: fetch().count("x") == runs, 20, f"{name} serves its files")  # noqa: B023  called at once

    def is_refused(name: str) -> bool:
        return "already" in cluster.swarmpy("service", "ps", "--no-trunc", f"s_{name}").stdout

    cluster.engine("create", "--name=rival", "-p8301:80", "-p8302:81", BUSYBOX, "sleep", "999", node="w1")
    cluster.engine("kill", *(container for _, container in last.values()), node="w1")
    cluster.engine("start", "rival", node="w1")
    wait_until(lambda: all(map(is_refused, ports)), 30, "the ports are busy")
    cluster.engine("rm", "-f", "rival", node="w1")
    check(2)

    w1 = lab.node("w1")
    nodes.signal_program(lab, w1, "daemon", signal.SIGPWR)
    wait_until(lambda: not nodes.find_program(lab, w1, "daemon"), 60, "the daemon has stopped its tasks")
    cluster.kill("w1", "node")
    cluster.start("w1", "node")
    check(3)

    settings = lab.node_dir(w1) / "etc/docker/daemon.json"
    settings.write_text(json.dumps(json.loads(settings.read_text()) | {"live-restore": False}))
    nodes.signal_program(lab, w1, "engine", signal.SIGHUP)
    live_restore = partial(cluster.engine, "info", "-f", "{{.LiveRestoreEnabled}}", node="w1")
    wait_until(lambda: "false" in live_restore().stdout, 20, "the Engine will stop its containers")
    nodes.signal_program(lab, w1, "engine", signal.SIGTERM)
    wait_until(lambda: not nodes.find_program(lab, w1, "engine"), 60, "the Engine has ended")
    cluster.start("w1", "engine")
    check(4)


def test_hooks_run_once_although_the_daemon_is_killed_during_them(pair: Cluster) -> None:
    def hook(name: str) -> list[dict[str, object]]:
        """Return a hook that prints while nobody reads, for which the Engine loses its exit code."""
        script = f"echo {name} >>/hooks; until rm /go; do sleep 0.2; done; echo end >>/hooks"
        return [{"command": ["sh", "-c", script]}]

    def inside(script: str) -> list[str]:
        found = pair.container_ids("s_app", "w1")
        return pair.engine("exec", *found, "sh", "-c", script, node="w1", check=False).stdout.split()

    def interrupt(name: str) -> None:
        wait_until(lambda: inside("cat /hooks")[-1:] == [name], 90, f"the {name} hook runs")
        pair.kill("w1", "daemon")
        pair.start("w1", "daemon")
        time.sleep(8)  # a second run would have begun
        inside("touch /go")

    pair.destructive = True
    app = {
        "image": BUSYBOX,
        "command": ["sleep", "9999"],
        "stop_grace_period": "60s",
        "post_start": hook("start"),
        "pre_stop": hook("stop"),
        "deploy": {"placement": {"constraints": ["node.hostname==w1"]}},
    }
    pair.swarmpy("stack", "deploy", "-d", "-c", "-", "s", stdin=json.dumps({"services": {"app": app}}))
    interrupt("start")
    wait_until(lambda: running(pair, "app")[0], 60, "the task runs")
    pair.swarmpy("service", "scale", "-d", "s_app=0")
    interrupt("stop")
    wait_until(lambda: inside("cat /hooks")[-1:] == ["end"], 30, "the hook has ended")
    assert inside("cat /hooks") == ["start", "end", "stop", "end"]
