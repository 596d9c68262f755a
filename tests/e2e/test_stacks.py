"""Stacks, secrets, configs, jobs and the Docker socket on a real cluster."""

import base64
import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from swarmpy.lab import nodes
from tests.e2e.cluster import WEB_1, wait_until
from tests.e2e.stacks import BUSYBOX, SLEEPER, get, inside_task, task_ids
from tests.e2e.traefik import import_traefik

pytestmark = pytest.mark.lab

SAMPLES = Path(__file__).parents[2] / "deploy/stacks"
CANARY = "canary-5f1c9a7e3b2d4c68"
APP = f"""
services:
  whoami:
    secrets: [password]
    configs: [{{source: motd, target: /www/motd, uid: "7", mode: 0440}}]
    networks: [default]
  db:
    image: {BUSYBOX}
    command: sh -c 'trap "exit 0" TERM; httpd -f -p 5432 -h /run/secrets & wait'
    secrets: [password]
    volumes: ["data:/data"]
    environment: {{TOKEN: hidden-value}}
  migrate:
    image: {BUSYBOX}
    command: sh -c 'wget -q -O - db:5432/password | cmp - /run/secrets/password'
    secrets: [password]
    deploy: {{mode: replicated-job, restart_policy: {{delay: 1s}}}}
secrets:
  password: {{file: PLACE/password}}
configs:
  motd: {{file: PLACE/motd, template_driver: golang}}
volumes:
  data:
"""


def files_with(cluster, text):
    """Return the files on the nodes that contain `text`: state directories, Engine data and logs."""
    patterns = ["-e", text, "-e", base64.b64encode(text.encode()).decode()[:28]]
    homes = [cluster.lab.node_dir(node) for node in cluster.lab.members]
    words = ["grep", "-rlF", "-D", "skip", "--exclude=traefik", "--exclude-dir=image", *patterns, *homes]
    return subprocess.run(words, capture_output=True, text=True, check=False).stdout.split()


def traefik_serves_requests_with_both_clis(cluster, tmp_path, monkeypatch):
    for name, value in {
        "TRAEFIK_IMAGE": import_traefik(cluster, "m1"),
        "WHOAMI_IMAGE": WEB_1,
        "PORT": "8090",
    }.items():
        monkeypatch.setenv(name, value)
    (tmp_path / "password").write_text(CANARY)
    (tmp_path / "motd").write_text('{{.Service.Name}} {{secret "password" | printf "%q"}}')
    pinned = "  traefik:\n    deploy: {placement: {constraints: [node.hostname == m1]}}\n  whoami:"
    (tmp_path / "app.yaml").write_text(APP.replace("PLACE", str(tmp_path)).replace("  whoami:", pinned))
    deploy = [
        "stack",
        "deploy",
        "-c",
        str(SAMPLES / "traefik/compose.yaml"),
        "-c",
        str(tmp_path / "app.yaml"),
        "s",
    ]
    services = ("s_traefik", "s_whoami", "s_db")

    assert "s_migrate: 1/1 completed" in cluster.swarmpy(*deploy, seconds=120).stdout
    wait_until(lambda: "version=1" in get(cluster, 8090), 30, "Traefik routes to the web service")
    assert inside_task(cluster, "s_whoami", "stat", "-c", "%u %a", "/www/motd") == "7 440\n"
    assert inside_task(cluster, "s_whoami", "cat", "/www/motd") == f's_whoami "{CANARY}"'
    assert inside_task(cluster, "s_db", "stat", "-f", "-c", "%T", "/run/secrets/password") == "tmpfs\n"
    assert cluster.swarmpy("stack", "ls").stdout == cluster.docker("stack", "ls").stdout

    before = task_ids(cluster, *services)
    assert "is up to date" in cluster.swarmpy(*deploy).stdout
    cluster.docker(*deploy)
    # Docker's CLI has dropped the labels that ask for Compose's behaviour, and nothing else.
    plan = cluster.swarmpy(*deploy, "--plan").stdout
    changed = {field for line in re.findall(r"changed: (.*)", plan) for field in line.split(", ")}
    assert all(field.startswith("deploy.labels[io.swarmpy.") for field in changed), plan
    assert plan.count("~ service") == plan.count("(restarts no tasks)"), plan
    assert task_ids(cluster, *services) == before

    for number in (1, 2):  # the second restart replaces the socket that the first one mounted
        cluster.kill("m1", "daemon")
        cluster.start("m1", "daemon")
        label = f"traefik.http.routers.whoami.rule=Host(`{number}.localhost`)"
        update = ["service", "update", "-d", "--label-add", label, "s_whoami"]
        wait_until(lambda words=update: cluster.swarmpy(*words, check=False).returncode == 0, 30, "a leader")
        wait_until(
            lambda n=number: "version=1" in get(cluster, 8090, host=f"{n}.localhost"), 30, "the new route"
        )
    assert task_ids(cluster, *services) == before

    said = [cluster.docker("events", "--since", "1h", "--until", "0s", node="m2").stdout,
            cluster.swarmpy("secret", "inspect", "s_password").stdout,
            cluster.swarmpy("service", "inspect", *services).stdout]  # fmt: skip
    assert "secret create" in said[0]
    assert not [text for text in said if CANARY in text]
    assert files_with(cluster, CANARY) == []
    assert files_with(cluster, "hidden-value")

    cluster.swarmpy("stack", "rm", "s")
    assert not [node for node in cluster.managers + cluster.workers if cluster.container_ids("s_db", node)]
    assert cluster.swarmpy("secret", "ls", "-q").stdout == cluster.swarmpy("config", "ls", "-q").stdout == ""
    wait_until(lambda: not cluster.exec_on("m1", "ls", "/run/swarmpy-tasks").stdout, 15, "the tmpfs is empty")


def task_keeps_the_daemons_socket(cluster):
    sources = ["/run/swarmpy/swarmpy.sock", "/var/run/swarmpy/swarmpy.sock", "/run/docker.sock"]
    mounts = [f"--mount=type=bind,src={source},dst=/{index}.sock" for index, source in enumerate(sources)]
    cluster.create("client", *mounts, "--constraint", "node.hostname==m2", image=SLEEPER)
    cluster.wait_running("client", 1)
    [container] = cluster.container_ids("client", "m2")
    pid = cluster.engine("inspect", "-f", "{{.State.Pid}}", container, node="m2").stdout.strip()
    sockets = [f"unix:///proc/{pid}/root/{index}.sock" for index in range(len(sources))]

    def is_served(socket):
        listed = cluster.exec_on("m2", "swarmpy", "-H", socket, "service", "ls", check=False)
        return "client" in listed.stdout

    assert all(map(is_served, sockets))
    cluster.kill("m2", "daemon")
    cluster.start("m2", "daemon")
    wait_until(lambda: all(map(is_served, sockets)), 30, "the task's sockets are served again")


def secret_survives_a_restart_and_a_reboot(cluster, tmp_path):
    key = "canary-0b8e6d41c7a3f925"
    (tmp_path / "secret").write_text(key)
    cluster.docker("secret", "create", "s", str(tmp_path / "secret"))
    cluster.create(
        "user", "--secret", "src=s,target=/key", "--constraint", "node.hostname==w1", image=SLEEPER
    )
    [task] = cluster.wait_running("user", 1)
    assert cluster.exec_on("w2", "grep", "-rs", key, "/run/swarmpy-tasks", check=False).stdout == ""
    cluster.kill("w1", "daemon")
    cluster.start("w1", "daemon")
    assert inside_task(cluster, "user", "cat", "/key") == key
    cluster.kill("w1", "node")
    cluster.start("w1", "node")
    wait_until(lambda: task_ids(cluster, "user") - {task["ID"]}, 60, "a new task runs")
    assert inside_task(cluster, "user", "cat", "/key") == key
    assert key not in nodes.log_path(cluster.lab, cluster.lab.node("w1"), "daemon").read_text()


@pytest.mark.full
@pytest.mark.traefik
@pytest.mark.destructive
@pytest.mark.usefixtures("patience_with_nodes")
@pytest.mark.timeout(400)
def test_sockets_and_secrets_outlast_restarts(cluster, tmp_path, monkeypatch, subtests):
    with subtests.test("Traefik"):
        traefik_serves_requests_with_both_clis(cluster, tmp_path, monkeypatch)
    with subtests.test("the daemon's socket"):
        task_keeps_the_daemons_socket(cluster)
    with subtests.test("a secret"):
        secret_survives_a_restart_and_a_reboot(cluster, tmp_path)


@pytest.mark.full
def test_secret_change_rolls_services_and_rollback_restores_it(cluster, tmp_path):
    shutil.copy(SAMPLES / "hello/compose.yaml", tmp_path)
    (tmp_path / "fast.yaml").write_text(
        "services: {web: {deploy: {replicas: 1, update_config: {monitor: 1s}, rollback_config: {monitor: 1s}}}}"
    )
    deploy = [
        "stack",
        "deploy",
        "-c",
        str(tmp_path / "compose.yaml"),
        "-c",
        str(tmp_path / "fast.yaml"),
        "hello",
    ]

    def password():
        return inside_task(cluster, "hello_web", "cat", "/run/secrets/password")

    (tmp_path / ".env").write_text(f"IMAGE={BUSYBOX}\nGREETING_PASSWORD=first\n")
    cluster.swarmpy(*deploy)
    assert get(cluster, 8081).startswith("Hello from hello_web.1 on ")
    assert "hello_check, hello_web" in cluster.docker("secret", "rm", "hello_password", check=False).stderr

    (tmp_path / ".env").write_text(f"IMAGE={BUSYBOX}\nGREETING_PASSWORD=second\n")
    planned = cluster.swarmpy(*deploy, "--plan").stdout
    assert re.findall(r"~ service (.*)", planned) == [
        "hello_check (restarts 1 task)",
        "hello_web (restarts 1 task)",
    ]
    assert password() == "first"
    cluster.swarmpy(*deploy)
    assert password() == "second"

    (tmp_path / "third").write_text("third")
    cluster.swarmpy("secret", "update", "hello_password", str(tmp_path / "third"))
    assert password() == "third"
    cluster.swarmpy("service", "rollback", "-q", "hello_web")
    assert password() == "second"
    cluster.swarmpy("stack", "rm", "hello")


@pytest.mark.full
def test_jobs_complete_and_failed_deployment_is_reported(cluster, tmp_path):
    words = ["--name", "job", "--mode", "replicated-job", "--replicas", "3", "--max-concurrent", "2"]
    assert "job complete" in cluster.docker("service", "create", *words, BUSYBOX, "true").stdout
    done = cluster.swarmpy("service", "create", "--name", "all", "--mode", "global-job", BUSYBOX, "true")
    assert done.stdout.endswith("job complete\n")
    listed = ["service", "ls", "--format", "{{.Name}} {{.Replicas}}"]
    assert cluster.docker(*listed).stdout == "all 0/0 (5/5 completed)\njob 0/2 (3/3 completed)\n"

    (tmp_path / "c.yaml").write_text(
        f"services:\n  bad:\n    image: {BUSYBOX}\n    command: sh -c 'exit 3'\n"
        "    deploy: {restart_policy: {max_attempts: 1, delay: 1ms}}\n"
    )
    failed = cluster.swarmpy("stack", "deploy", "-c", str(tmp_path / "c.yaml"), "s", check=False)
    assert failed.returncode == 1
    assert "service s_bad failed: task: non-zero exit (3)" in failed.stderr


def test_task_gets_cluster_api_on_docker_socket_unless_it_opts_out(cluster):
    mount = [
        "--mount",
        "type=bind,src=/var/run/docker.sock,dst=/run/docker.sock",
        "--constraint",
        "node.hostname==m1",
    ]
    for access in ("cluster", "read-only", "engine"):
        labels = ["--container-label", f"io.swarmpy.docker-socket={access}"] if access != "cluster" else []
        cluster.create(access, *mount, *labels, "-e", "TOKEN=hidden-value", image=SLEEPER)

    def ask(service, request):
        cluster.wait_running(service, 1)
        [container] = cluster.container_ids(service, "m1")
        pid = cluster.engine("inspect", "-f", "{{.State.Pid}}", container, node="m1").stdout.strip()
        client = "import socket, sys; s = socket.socket(socket.AF_UNIX); s.connect(sys.argv[1]); "
        client += "s.sendall(sys.argv[2].encode() + b' HTTP/1.0\\r\\n\\r\\n'); print(s.makefile().read())"
        return cluster.exec_on(
            "m1", sys.executable, "-c", client, f"/proc/{pid}/root/run/docker.sock", request
        ).stdout

    assert "TOKEN=hidden-value" in ask("cluster", "GET /services")
    assert "RepoTags" in ask("cluster", "GET /images/json")
    assert '"TOKEN="' in ask("read-only", "GET /services")
    assert " 403 " in ask("read-only", "GET /swarm")
    assert "not a swarm manager" in ask("engine", "GET /services")
    stored = json.loads(cluster.swarmpy("service", "inspect", "cluster").stdout)[0]["Spec"]
    assert stored["TaskTemplate"]["ContainerSpec"]["Mounts"][0]["Source"] == "/var/run/docker.sock"


@pytest.mark.full
def test_swarm_scoped_network_of_other_driver_exists_on_each_node(cluster):
    cluster.docker("network", "create", "--config-only", "--subnet", "172.29.7.0/24", "lan-config", node="w1")
    cluster.docker(
        "network", "create", "--scope", "swarm", "-d", "bridge", "--config-from", "lan-config", "lan"
    )
    cluster.swarmpy("network", "create", "-d", "overlay", "back")
    networks = ["--network", "back", "--network", "name=lan,alias=near"]
    cluster.create("web", *networks, "--constraint", "node.hostname==w1")
    cluster.wait_running("web", 1)
    assert "client=172.29.7." in inside_task(cluster, "web", "wget", "-q", "-O", "-", "near")
    assert "version=1" in inside_task(cluster, "web", "wget", "-q", "-O", "-", "web")
    assert cluster.swarmpy("net", "doctor").returncode == 0
    cluster.swarmpy("service", "rm", "web")
    cluster.docker("network", "rm", "lan", "back")
    left = ["network", "ls", "-q", "--filter", "name=^lan$"]
    wait_until(lambda: not cluster.engine(*left, node="w1").stdout, 30, "the node's instance is removed")
    cluster.engine("network", "rm", "lan-config", node="w1")
