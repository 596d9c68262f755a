"""Users and their tokens, from the client outside the cluster."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from swarmpy.lab import lab as labs
from tests.e2e.cluster import Cluster, wait_until
from tests.e2e.images import log
from tests.e2e.outsider import SWARMPY, Outsider
from tests.e2e.private_labs import pair
from tests.e2e.stacks import write
from tests.e2e.unlock_keys import printed_key

__all__ = ["pair"]
pytestmark = pytest.mark.lab

SHOP = """
services:
  app:
    build: .
    command: [sh, -c, "cat /version; exec sleep 1000"]
    stop_grace_period: 1ms
    deploy: {placement: {constraints: [node.hostname==w1]}, update_config: {monitor: 1ms}}
"""
PLAIN = SHOP.replace("build: .", "image: registry:5000/web:1").replace("cat /version", "echo started")


@contextmanager
def deployer(cluster: Cluster, *flags: str) -> Iterator[str]:
    """Turn the listener on, and yield the token of the user ci."""
    cluster.swarmpy("swarm", "update", "--api-port", "2376")
    try:
        yield cluster.swarmpy(
            "user", "create", "ci", "--role=deployer", "--stack=shop", *flags
        ).stdout.strip()
    finally:
        if not cluster.destructive:
            cluster.swarmpy("user", "rm", "ci", check=False)
            cluster.swarmpy("swarm", "update", "--api-port", "none")


def test_a_token_deploys_its_stack_from_source_and_nothing_else(cluster: Cluster, tmp_path: Path) -> None:
    project = {"compose.yaml": SHOP, "Dockerfile": "FROM sleeper\nCOPY version /\n"}
    file = write(tmp_path, {**project, "version": "one\n"})
    with deployer(cluster, "--expires=90d") as token:
        ci = Outsider(cluster, tmp_path, token, "w1", "m2")  # a worker does not listen
        ci.variables["DOCKER_HOST"] = cluster.socket("w2", "ENGINE_HOST")  # the client has no Engine itself
        ci.swarmpy("stack", "deploy", "--build", "--atomic", "-c", file, "shop")
        write(tmp_path, {"version": "two\n"})
        assert "Uploading 1 of the " in ci.swarmpy("stack", "deploy", "--build", "-c", file, "shop").stderr
        assert not cluster.engine("images", "-q", "shop-app", node="m2").stdout
        assert re.search(r"\bci\b", ci.swarmpy("stack", "history", "shop").stdout)
        assert re.search(
            "service created: service=shop_app .* caller_user=ci", log(cluster, cluster.leader())
        )

        for words in (
            ("stack", "deploy", "--build", "-c", file, "other"),
            ("service", "update", "--mount-add", "type=bind,src=/,dst=/host", "shop_app"),
            ("exec", "shop_app", "true"),
            ("node", "update", "--availability", "drain", "w1"),
            ("join-token", "manager"),
            ("user", "create", "root", "--role=admin"),
        ):
            assert re.search("user ci|grant", ci.swarmpy(*words, code=1).stderr), words

        task = cluster.tasks("shop_app")[0]["ID"]
        with ci.following("service", "logs", "-f", "--raw", task) as line:
            assert line == "two\n"
            cluster.swarmpy("user", "rm", "ci")
            assert "its user was removed" in ci.swarmpy("service", "ls", code=1).stderr
    cluster.swarmpy("stack", "rm", "shop")
    cluster.engine("rmi", "shop-app", node="w2")


@pytest.mark.full
def test_both_clis_deploy_and_exec_with_input(cluster: Cluster, tmp_path: Path) -> None:
    file, context = write(tmp_path, {"compose.yaml": PLAIN}), str(tmp_path / "ci.dockercontext")
    with deployer(cluster, "--grant=exec", f"--docker-context={context}") as token:
        ci, docker = Outsider(cluster, tmp_path, token, "m2"), ("docker", "--context", "prod")
        ci.run("docker", "context", "import", "prod", context)
        ci.run(*docker, "stack", "deploy", "-c", file, "shop")
        task = cluster.wait_running("shop_app", 1)[0]["ID"]
        text, after_input = "line\n" * 500_000, ("sh", "-c", "cat; sleep 0.2; echo end; exit 3")
        for cli in ((*SWARMPY, "exec", "-i", "shop_app"), (*docker, "exec", "-i", task)):
            assert ci.run(*cli, *after_input, stdin=text, code=3).stdout == f"{text}end\n"
        ci.swarmpy("cp", file, "shop_app:/copy")
        assert ci.run(*docker, "exec", task, "cat", "/copy").stdout == PLAIN
        ci.run(*docker, "run", "--rm", "busybox", "true", code=125)

        admin = cluster.swarmpy("user", "create", "root", "--role=admin", f"--docker-context={context}")
        ci.run("docker", "context", "import", "root", context)
        run = ("docker", "--context", "root", "run", "--rm", "-i", "--network=none", "busybox")
        assert ci.run(*run, *after_input, stdin=text, code=3).stdout == f"{text}end\n"
        assert re.search("Engine request received: .*/attach .*caller_user=root", log(cluster, "m1"))
        Outsider(cluster, tmp_path, admin.stdout.strip(), "m3").swarmpy("user", "rm", "root")

        with ci.following("exec", "shop_app", "sh", "-c", "echo started; exec sleep 1000"):
            cluster.swarmpy("user", "update", "--grant-rm=exec", "ci")
        ci.swarmpy("stack", "rm", "shop")


@pytest.mark.full
@pytest.mark.destructive
def test_a_manager_without_the_leader_serves_nobody(cluster: Cluster, tmp_path: Path) -> None:
    with deployer(cluster) as token:
        alone, any_manager = (Outsider(cluster, tmp_path, token, *names) for names in (["m3"], ["m3", "m1"]))
        any_manager.swarmpy(
            "stack", "deploy", "--atomic", "-c", write(tmp_path, {"compose.yaml": PLAIN}), "shop"
        )
        with alone.following("service", "logs", "-f", "shop_app"):
            labs.partition(cluster.lab, ["m3"], ["m1", "m2"], one_way=False)
        assert "no contact with a leader" in alone.swarmpy("service", "ls", code=1).stderr
        any_manager.swarmpy("service", "scale", "-d", "shop_app=2")
        labs.heal(cluster.lab)
        wait_until(
            lambda: not cluster.swarmpy("node", "ls", node="m3", check=False).returncode, 60, "m3 is back"
        )
        alone.swarmpy("service", "ls")
        cluster.swarmpy("node", "demote", "m3")
        wait_until(
            lambda: ":2376" not in cluster.exec_on("m3", "ss", "-ltn").stdout, 60, "m3 stops listening"
        )


@pytest.mark.full
def test_a_token_survives_ca_rotation_autolock_and_restore(pair: Cluster, tmp_path: Path) -> None:
    (tmp_path / "key").write_text("correct horse battery\n")
    backup = ("--passphrase-file", str(tmp_path / "key"), str(tmp_path / "backup"))
    with deployer(pair) as token:
        ci = Outsider(pair, tmp_path, token, "m1")

        def check() -> None:
            wait_until(lambda: ":2376" in pair.exec_on("m1", "ss", "-ltn").stdout, 60, "m1 listens")
            ci.swarmpy("service", "ls")

        pair.swarmpy("swarm", "ca", "--rotate", seconds=120)
        check()
        pair.swarmpy("backup", *backup)
        key = printed_key(pair.swarmpy("swarm", "update", "--autolock").stdout)
        pair.kill("m1", "daemon")
        pair.start("m1", "daemon")
        assert "refused" in ci.swarmpy("service", "ls", code=1).stderr
        wait_until(
            lambda: not pair.swarmpy("swarm", "unlock", stdin=key, check=False).returncode, 30, "unlocked"
        )
        check()
        pair.kill("m1", "daemon")
        pair.exec_on("m1", "sh", "-c", "rm -r /var/lib/swarmpy/*")
        pair.start("m1", "daemon")
        assert "swarmpy user resume ci\n" in pair.swarmpy("restore", *backup).stdout
        pair.swarmpy("user", "resume", "ci")
        check()
