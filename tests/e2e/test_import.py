"""`swarmpy import` from a real Docker swarm, and the steps of docs/how-to/migrate-from-swarm.md."""

import json
import os
import re
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from swarmpy.lab import lab as labs
from swarmpy.lab import nodes
from tests.bench.contenders import DockerSwarm, Swarmpy, without_live_restore
from tests.cli.ssh.server import SWARMPY, Ssh, write_script
from tests.compose.normalise import normalised
from tests.e2e.cluster import WEB_1, Cluster, wait_until

pytestmark = pytest.mark.lab
TEXT = "a $B ${C} 'd' \"e\" `f` $(g) #h: \\i"
STACK = """
version: "3.9"
services:
  web:
    image: IMAGE
    entrypoint: [sh, -c]
    command: ["exec sleep $$((1000 * 1000))"]
    environment: {PRICE: "$$5", VERSION: "1.10", EMPTY: "", LINES: "a\\nb: c"}
    hostname: "web-{{.Task.Slot}}"
    user: "0:0"
    working_dir: /tmp
    stop_signal: SIGKILL
    stop_grace_period: 1m30s
    ports: ["8080:80", {target: 53, published: 5353, protocol: udp, mode: host}]
    networks: {default: {aliases: [www]}, edge: {}}
    volumes: ["/etc/hostname:/host:ro", {type: tmpfs, target: /cache, tmpfs: {size: 1048576}}]
    secrets: [{source: token, target: api, uid: "5", mode: 0440}, shared]
    configs: [{source: site, target: /etc/site.conf}]
    healthcheck: {test: "true", interval: 1500ms, retries: 2}
    dns_search: [example.test]
    extra_hosts: ["old:192.0.2.1"]
    cap_add: [NET_ADMIN]
    sysctls: {net.core.somaxconn: 512}
    ulimits: {nofile: {soft: 512, hard: 1024}}
    logging: {driver: json-file, options: {max-size: 1m}}
    labels: {tier: front}
    deploy:
      replicas: 0
      labels: {rule: "Host(`a.test`)"}
      placement: {constraints: [node.labels.zone==a], preferences: [{spread: node.labels.zone}]}
      resources: {limits: {cpus: "0.5", memory: 64M}, reservations: {memory: 8M}}
      restart_policy: {condition: on-failure, delay: 0s, max_attempts: 3}
      update_config: {parallelism: 0, order: start-first, failure_action: rollback, max_failure_ratio: 0.1}
      rollback_config: {delay: 2s}
  db:
    image: IMAGE
    stop_signal: SIGKILL
    networks: [hostnet]
    volumes: ["data:/data"]
networks:
  edge: {external: true}
  hostnet: {external: true, name: host}
volumes: {data: {}}
secrets: {token: {file: value}, shared: {external: true}}
configs: {site: {file: value, labels: {a: b}}}
"""


@pytest.fixture
def machines() -> Iterator[Cluster]:
    """Three Engines that are in no cluster."""
    lab = labs.up(f"import-{os.getpid()}", print, managers=1, workers=2, with_cluster=False, owned=True)
    try:
        yield Cluster(lab)
    finally:
        labs.down(lab.name, print)


def run_script(cluster: Cluster, node: str, script: Path, *args: str) -> None:
    folder = script.parent.parent / "bin"
    write_script(folder / "swarmpy", SWARMPY)
    env = {"PATH": f"{folder}:{os.environ['PATH']}", "SWARMPY_HOST": cluster.socket(node, "SWARMPY_HOST")}
    subprocess.run([script, *args], env=os.environ | env, check=True, timeout=120)


def read_objects(api: DockerSwarm | Swarmpy, node: str) -> dict[str, Any]:
    """Return the comparable part of each object, by kind and name."""

    def get(path: str) -> Any:
        return api.ask(api.lab.node(node), "GET", path)

    networks = [item for item in get("/networks") if item["Scope"] == "swarm" and not item["Ingress"]]
    objects = {
        f"network {item['Name']}": (
            item["Labels"] or {}, item["Attachable"], item["Internal"],
            [(pool["Subnet"], pool.get("IPRange")) for pool in item["IPAM"]["Config"]],
        )
        for item in networks
    }  # fmt: skip
    for spec in (item["Spec"] for item in get("/services")):
        for attachment in spec["TaskTemplate"].get("Networks", ()):
            attachment["Target"] = get(f"/networks/{attachment['Target']}")["Name"]
        objects |= {f"service {spec['Name']} {path}": value for path, value in normalised(spec).items()}
    for kind in ("secret", "config"):
        for spec in (item["Spec"] for item in get(f"/{kind}s")):
            objects[f"{kind} {spec['Name']}"] = spec.get("Labels") or {}, spec.get("Data")
    return objects | {f"node {it['Description']['Hostname']}": it["Spec"]["Labels"] for it in get("/nodes")}


def fill_swarm(machines: Cluster, swarm: DockerSwarm, folder: Path) -> str:
    """Create a stack and services outside it, and return the node that has the volume."""

    def docker(line: str, *words: str) -> None:
        machines.engine(*shlex.split(line), *words, node="m1")

    (folder / "value").write_text(TEXT)
    (folder / "stack.yaml").write_text(STACK.replace("IMAGE", swarm.image))
    docker("swarm update --dispatcher-heartbeat 30s")
    docker("node update w1 --label-add zone=a --label-add", f"note={TEXT}")
    docker("network create -d overlay --attachable --subnet 10.9.0.0/24 --ip-range 10.9.0.0/25 edge")
    docker(f"secret create -l owner=me shared {folder}/value")
    docker(f"config create unused {folder}/value")
    docker("node update m1 --availability pause")
    docker(f"stack deploy --resolve-image never -c {folder}/stack.yaml shop")
    create = "service create -d --no-resolve-image --replicas 0"
    docker(f"{create} --name plain --group 7 --env", f"TEXT={TEXT}", swarm.image)
    docker(f"{create} --name tool --network edge --network shop_default --secret shared --mount "
           f"src=nfs,dst=/n,volume-opt=type=nfs,volume-opt=device=:/x --endpoint-mode dnsrr {swarm.image}")  # fmt: skip
    docker(
        "service create -d --no-resolve-image --replicas 2 --replicas-max-per-node 1 --stop-signal SIGKILL "
        "--name ring_a -l com.docker.stack.namespace=ring --mount src=r{{.Task.Slot}},dst=/data",
        swarm.image,
    )

    def running() -> int:
        return [task["Status"]["State"] for task in swarm.ask(swarm.first, "GET", "/tasks")].count("running")

    wait_until(lambda: running() == 3, 60, "the tasks with volumes run")
    docker("node update m1 --availability active")
    for node in machines.workers:
        for container in machines.engine("ps", "-q", node=node).stdout.split():
            machines.engine("exec", container, "sh", "-c", f"echo {node} >/data/f", node=node)
    return next(node for node in machines.workers if machines.container_ids("shop_db", node))


@pytest.mark.full
@pytest.mark.ssh
def test_a_docker_swarm_moves_node_by_node(
    machines: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    lab, out = machines.lab, tmp_path / "out"
    without_live_restore(lab)
    swarm = DockerSwarm(lab)
    swarm.form()
    holder = fill_swarm(machines, swarm, tmp_path)
    expected = read_objects(swarm, "m1")
    paths = ("/services", "/secrets", "/configs", "/nodes")

    def versions() -> dict[str, int]:
        return {
            it["ID"]: it["Version"]["Index"] for path in paths for it in swarm.ask(swarm.first, "GET", path)
        }

    before = versions()
    engine = machines.socket("m1", "ENGINE_HOST")
    result = machines.swarmpy("import", "--from", engine, str(out))
    ssh = Ssh(tmp_path / "ssh")
    ssh.add_host("old", enter=labs.node_command(lab, swarm.first, []), setup="")
    monkeypatch.setenv("PATH", ssh.path)
    machines.swarmpy("import", "--from", "ssh://root@old", str(tmp_path / "over-ssh"))
    assert (tmp_path / "over-ssh/stacks/shop.yaml").read_text() == (out / "stacks/shop.yaml").read_text()
    assert (versions(), read_objects(swarm, "m1")) == (before, expected)
    assert [line.split(": ")[1:3] for line in result.stderr.splitlines()] == [
        ["cluster", "Spec.Dispatcher.HeartbeatPeriod"],
        *[["service ring_a", "Mounts"]] * 2,
        ["service plain", "TaskTemplate.ContainerSpec.Groups"],
    ]
    assert expected.pop("service plain TaskTemplate.ContainerSpec.Groups") == ["7"]

    first = "w2" if holder == "w1" else "w1"  # so that only the constraint keeps the database off it

    def swarmpy(*args: str) -> str:
        return machines.swarmpy(*args, node=first).stdout

    def deploy(stack: str, *suffixes: str) -> None:
        files = [f"--compose-file={out}/stacks/{stack}{suffix}.yaml" for suffix in ("", *suffixes)]
        swarmpy("stack", "deploy", "--detach", "--resolve-image", "never", *files, stack)

    def leave_swarm(node: str) -> None:
        machines.engine("node", "update", "--availability", "drain", node, node="m1")
        wait_until(lambda: not machines.engine("ps", "-q", node=node).stdout, 60, f"{node} is drained")
        machines.engine("swarm", "leave", *(["--force"] if node == "m1" else []), node=node)
        nodes.start_daemon(lab, lab.node(node))

    def read_data(service: str, node: str) -> str:
        wait_until(lambda: machines.container_ids(service, node), 60, f"{service} runs on {node}")
        return machines.engine(
            "exec", *machines.container_ids(service, node), "cat", "/data/f", node=node
        ).stdout

    hold = ("--constraint-add", f"node.hostname=={holder}")
    machines.engine("service", "update", "-d", *hold, "shop_db", node="m1")
    leave_swarm(first)
    swarmpy("init", "--advertise-addr", lab.node(first).address, "--dispatcher-heartbeat", "60s")
    for path in (out / "secrets.txt").read_text().split():
        (out / path).write_text(TEXT)
    run_script(machines, first, out / "nodes.sh", first)
    run_script(machines, first, out / "setup.sh")
    run_script(machines, first, out / "setup.sh")
    deploy("standalone")
    deploy("shop", ".volumes")
    wait_until(lambda: machines.tasks("shop_db", via=first, state="Pending"), 30, "the database waits")
    token = swarmpy("join-token", "-q", "worker").strip()
    for node in (holder, "m1"):
        leave_swarm(node)
        machines.swarmpy("join", "--token", token, f"{lab.node(first).address}:2377", node=node)
        run_script(machines, first, out / "nodes.sh", node)
    assert read_data("shop_db", holder) == f"{holder}\n"

    for command in re.findall("Before deploying, run: (.*)", (out / "report.txt").read_text()):
        write_script(out / "register.sh", f"cd {tmp_path} && {command}")
        run_script(machines, first, out / "register.sh")
    deploy("ring", ".volumes")
    assert [read_data("ring_a", node) for node in machines.workers] == ["w1\n", "w2\n"]

    containers = machines.container_ids("shop_db", holder)
    deploy("shop")
    deploy("ring")
    for node in machines.workers:
        swarmpy("node", "update", "--label-rm", "volumes.ring_a", node)
    assert read_objects(Swarmpy(lab), first) == expected
    assert machines.container_ids("shop_db", holder) == containers


def test_a_swarmpy_cluster_is_imported(cluster: Cluster, tmp_path: Path) -> None:
    def spec() -> dict[str, Any]:
        return normalised(json.loads(cluster.swarmpy("service", "inspect", "app").stdout)[0]["Spec"])

    (tmp_path / "value").write_text(TEXT)
    cluster.swarmpy("config", "create", "imported", str(tmp_path / "value"))
    flags = ("--replicas", "0", "--volume-affinity", "required", "--env", f"A={TEXT}", "--config", "imported")
    cluster.create("app", *flags, image=WEB_1)
    expected, out = spec(), tmp_path / "out"
    assert expected["Labels.io.swarmpy.volume-affinity"] == "required"
    try:
        cluster.swarmpy("import", "--from", cluster.socket("m1", "SWARMPY_HOST"), str(out))
        assert (out / "configs/imported").read_text() == TEXT
        cluster.swarmpy("service", "rm", "app")
        file = f"{out}/stacks/standalone.yaml"
        cluster.swarmpy("stack", "deploy", "--detach", "--resolve-image", "never", "-c", file, "standalone")
        assert spec() == expected
        labels = json.loads(cluster.swarmpy("service", "inspect", "app").stdout)[0]["Spec"]["Labels"]
        assert labels["io.swarmpy.compose"] == "false"
    finally:
        cluster.swarmpy("service", "rm", "app", check=False)
        cluster.swarmpy("config", "rm", "imported", check=False)
    worker = cluster.socket("w1", "SWARMPY_HOST")
    assert "is not a manager" in cluster.swarmpy("import", "--from", worker, f"{out}2", check=False).stderr
