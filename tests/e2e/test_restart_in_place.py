"""After a crash or a reboot, a Compose service's container starts again with its files."""

import json

import pytest

from tests.e2e.cluster import Cluster, wait_until
from tests.e2e.deployer import Deployer
from tests.e2e.private_labs import pair
from tests.e2e.stacks import BUSYBOX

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
