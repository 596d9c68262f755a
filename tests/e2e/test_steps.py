"""A deployer's project with a database, a migration and a seed step, through several deployments."""

import re
import shlex
from pathlib import Path

import pytest

from tests.e2e.cluster import WEB_1, Cluster, wait_until
from tests.e2e.outsider import Outsider
from tests.e2e.private_labs import new_lab

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(600)]

FOLDER = "/etc/acme"
PROJECT = f"""
x-step: &step
  image: registry:5000/busybox
  volumes: ["{FOLDER}:/folder"]
services:
  db:
    image: registry:5000/postgres
    volumes: ["data:/var/lib/postgresql"]
  web:
    image: registry:5000/app
    environment: {{GREETING: %s}}
    depends_on:
      migrate: {{condition: service_completed_successfully}}
      assets: {{condition: service_completed_successfully}}
  migrate:
    <<: *step
    command: [sh, -c, "cat /folder/*.sql >>/folder/migrate"]
  assets:
    image: registry:5000/busybox
    command: "true"
    deploy: {{labels: {{greeting: %s}}}}
  seed:
    <<: *step
    command: [sh, -c, "echo run >>/folder/seed; trap 'exit 0' TERM; until [ -e /folder/end ]; do sleep 0.2; done"]
  server:
    <<: *step
    stop_signal: SIGKILL
    command: [sh, -c, "httpd; echo run >>/folder/server; until rm /folder/quit 2>&-; do sleep 0.2; done"]
volumes:
  data:
"""


def publish(cluster: Cluster, folder: Path, name: str, version: str) -> None:
    """Point a tag of the lab's registry at a new image."""
    (context := folder / "image").mkdir(exist_ok=True)
    (context / "version").write_text(version)
    (context / "Dockerfile").write_text(f"FROM {WEB_1}\nCOPY version /version\nSTOPSIGNAL SIGKILL\n")
    image = f"registry:5000/{name}"
    for words in (("build", "-q", "-t", image, str(context)), ("push", "-q", image)):
        cluster.engine(*words, node="m1", seconds=90)


def test_each_step_runs_when_it_is_due_and_the_database_stays(tmp_path: Path) -> None:
    with new_lab("steps", workers=0) as cluster:
        cluster.swarmpy("swarm", "update", "--api-port", "2376")
        token = cluster.swarmpy("user", "create", "ci", "--role=deployer", "--stack=acme").stdout.strip()
        cluster.swarmpy("grant", "add", "acme", f"bind={FOLDER}")
        ci = Outsider(cluster, tmp_path, token, "m1")

        def run(command: str) -> str:
            done = ci.swarmpy(*shlex.split(command))
            print(f"$ {command}\n{done.stdout}{done.stderr}")
            return done.stdout

        def deploy(greeting: str, flags: str = "") -> str:
            (file := tmp_path / "compose.yaml").write_text(PROJECT % (greeting, greeting))
            return run(f"stack deploy {flags} -c {file} acme")

        def on_node(script: str) -> list[str]:
            return cluster.exec_on(
                "m1", "sh", "-c", f"mkdir -p {FOLDER}; cd {FOLDER}; {script}"
            ).stdout.split()

        def version(service: str) -> str:
            return cluster.swarmpy("exec", f"acme_{service}", "cat", "/version").stdout

        def last_run(service: str) -> str:
            return cluster.swarmpy("service", "ps", "-q", f"acme_{service}").stdout.split()[0]

        publish(cluster, tmp_path, "postgres", "17")
        publish(cluster, tmp_path, "app", "1")
        on_node("echo one >1.sql")
        deploy("hello")
        assets = last_run("assets")

        cluster.engine("stop", *cluster.container_ids("acme_seed", "m1"), node="m1")
        wait_until(lambda: len(on_node("cat seed")) == 2, 60, "the stopped step runs again")
        cluster.wait_running("acme_seed", 1)
        cluster.kill("m1", "daemon")
        cluster.start("m1", "daemon")
        wait_until(
            lambda: not cluster.swarmpy("node", "ls", check=False).returncode, 60, "the daemon is back"
        )

        publish(cluster, tmp_path, "postgres", "18")
        on_node("echo two >2.sql")
        [advice] = re.findall(r"to take it, run 'swarmpy (.*?)'", deploy("goodbye"))
        assert (version("db"), last_run("assets")) == ("17", assets)
        assert on_node("cat migrate") == ["one", "one", "two"]

        on_node("touch end quit")
        wait_until(lambda: len(on_node("cat server")) == 2, 60, "the server is restarted")
        assert "it has completed" in run("explain acme_seed")

        run(advice)
        publish(cluster, tmp_path, "app", "2")
        assert "because acme_web gets a new image" in deploy("goodbye", "--plan")
        assert last_run("assets") == assets
        deploy("goodbye", "--atomic")
        assert (version("db"), version("web"), len(on_node("cat seed"))) == ("18", "2", 2)
        assert last_run("assets") != assets
