"""A Compose project's health checks and start order on real Engines: an inherited check, and reboots."""

import signal

import pytest

from swarmpy.lab import nodes
from tests.e2e.cluster import WEB_1, wait_until
from tests.e2e.deployer import Deployer
from tests.e2e.private_labs import new_lab

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(600)]

CHECK = "wget -qO /dev/null http://127.0.0.1/"
DOCKERFILE = f"FROM {WEB_1}\nHEALTHCHECK --interval=2s --retries=2 CMD {CHECK}\n"
CONNECT_ONCE = "wget -qO /dev/null http://db/ && r=connected || r=alone; echo $$r >>/data/starts; exec serve"


def on(node, script, **keys):
    placement = {"placement": {"constraints": [f"node.hostname=={node}"]}}
    return {"command": ["sh", "-c", script], "stop_signal": "SIGKILL", "deploy": placement, **keys}


SERVICES = {
    "db": on("w1", "sleep 8; exec serve", image=WEB_1, healthcheck={"test": CHECK, "start_period": "1m"}),
    "app": on(
        "m1",
        CONNECT_ONCE,
        build=".",
        volumes=["data:/data"],
        depends_on={"db": {"condition": "service_healthy"}},
    ),
    "worker": on("m1", "exec sleep 9999", build="."),
}


def test_a_worker_keeps_running_and_an_application_waits_for_its_database_after_reboots(tmp_path):
    def output(*words):
        return cluster.swarmpy(*words, check=False).stdout

    def starts():
        return output("exec", "shop_app", "cat", "/data/starts").split()

    def boot_the_application_first(count):
        cluster.start("m1", "node")
        wait = "waiting for shop_db to be healthy after a reboot: node w1 has yet to return"
        wait_until(lambda: wait in output("service", "ps", "--no-trunc", "shop_app"), 60, "the task waits")
        assert wait in ci.run("explain", "shop_app")
        cluster.start("w1", "node")
        wait_until(lambda: len(starts()) >= count, 120, "the application has started")
        assert starts() == ["connected"] * count, output("service", "logs", "shop_app")

    with new_lab("health", workers=1) as cluster:
        cluster.destructive = True
        ci = Deployer(cluster, tmp_path, "shop", "managers")
        (ci.folder / "Dockerfile").write_text(DOCKERFILE)
        ci.deploy(SERVICES, {"data": {}})
        worker = ci.task_ids("worker")
        cure = "healthcheck: {disable: true}"
        wait_until(lambda: cure in " ".join(output("status").split()), 30, "it is a risk")
        assert cure in ci.run("explain", "shop_worker")
        assert "PING tasks.shop_worker (10." in ci.shell("app", "ping -c 1 tasks.shop_worker; true")
        assert ci.task_ids("worker") == worker

        for name in ("m1", "w1"):
            cluster.kill(name, "node")
        boot_the_application_first(2)

        for node in map(cluster.lab.node, ("w1", "m1")):
            nodes.signal_program(cluster.lab, node, "daemon", signal.SIGPWR)
            wait_until(
                lambda node=node: not nodes.find_program(cluster.lab, node, "daemon"), 60, "it has exited"
            )
            cluster.kill(node.name, "node")
        boot_the_application_first(3)
