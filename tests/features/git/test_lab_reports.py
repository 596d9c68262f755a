"""What `stack follow` tells its user, from a first try that lacks everything to a hung migration."""

import shlex

import pytest

from tests.e2e.cluster import WEB_1, wait_until
from tests.features.git.lab_site import Site, site

__all__ = ["site"]

pytestmark = [pytest.mark.lab, pytest.mark.ssh, pytest.mark.full, pytest.mark.timeout(900)]

COMPOSE = """
x-fast: &fast {stop_grace_period: 1s, deploy: {update_config: {monitor: 1s}}}
services:
  web:
    <<: *fast
    image: backend:latest
    build: .
    container_name: backend
    environment: ["KEY=${KEY?}", "SALT=${SALT?}"]
    x-routes: ["${COMPOSE_PROJECT_NAME}.test,port=80,tls=internal"]
  db:
    <<: *fast
    build: {dockerfile_inline: "FROM backend"}
    ports: ["5432:5432"]
    cap_add: [SYS_NICE]
"""
FIXED = COMPOSE.replace('"5432:5432"', "")
CRASH = """
  worker:
    image: backend
    entrypoint: [sh, -c, "echo last-words-$$((6*7)); exit 3"]
    deploy: {restart_policy: {condition: none}}
"""
DEVELOPMENT = f"""
services:
  web:
    image: {WEB_1}
    ports: ["8000:80"]
    stop_grace_period: 1s
"""
JOB = """
  migrate: {image: backend, entrypoint: [sleep, "%d"], stop_grace_period: 1s, deploy: {mode: replicated-job}}
"""


def _deploys_on_the_second_try(site: Site, stack: str) -> str:
    """Do what the first refusal says, and return it."""
    command = ("stack", "follow", "--interval", "1h", stack, site.url)
    [key] = [line for line in site.run(*command, status=1).splitlines() if line.startswith("ssh-ed25519 ")]
    with site.project.authorized_keys.open("a") as keys:
        keys.write(f"{key}\n")
    refusal = site.run(*command, status=1)
    assert "variable KEY" in refusal
    assert "variable SALT" in refusal
    [grants] = [line.partition(": swarmpy ")[2] for line in refusal.splitlines() if "grant add" in line]
    assert grants == f"grant add {stack} capability=SYS_NICE host={stack}.test"
    site.run(*shlex.split(grants))
    site.project.push("Fixed", {"compose.yaml": FIXED})
    site.run("stack", "env", "set", "--no-deploy", stack, "KEY=first-value", "SALT=second-value")
    assert f"https://{stack}.test" in site.run(*command)
    return refusal


@pytest.mark.parametrize("site", [1], indirect=True)
def test_a_developers_file_needs_only_a_route(site: Site) -> None:
    def status(host: str, port: int = 80) -> str:
        url = f"http://{site.cluster.lab.node('m1').address}:{port}/"
        return site.curl("-o", "/dev/null", "-w", "%{http_code}", "-H", f"Host: {host}", url)

    site.project.push("First", {"compose.yaml": DEVELOPMENT})
    site.follow("shop", "--route", "web=shop.test,tls=off", "--interval", "1h")
    assert (status("shop.test"), status("shop.test", 8000)) == ("200", "000")
    assert "Nothing was stored" in site.run("stack", "follow", "--route", "wbe=shop.test", "shop", status=1)

    move = ("--route", "web=new.test,tls=off", "--route-rm", "shop.test")
    site.project.push("Crash", {"compose.yaml": DEVELOPMENT + CRASH.replace("backend", WEB_1)})
    assert "is back at release 1" in site.run("stack", "follow", *move, "shop", status=1)
    assert (status("shop.test"), status("new.test")) == ("200", "404")

    site.project.push("Fixed", {"compose.yaml": DEVELOPMENT})
    site.run("grant", "add", "shop", "port=8000")
    site.run("stack", "follow", "shop")
    assert (status("shop.test"), status("new.test"), status("any", 8000)) == ("404", "200", "200")


@pytest.mark.parametrize("site", [1], indirect=True)
def test_one_try_tells_everything(site: Site, subtests: pytest.Subtests) -> None:
    project = site.project
    project.push("First", {"compose.yaml": COMPOSE, "Dockerfile": f"FROM {WEB_1}\n"})
    with subtests.test("all that is missing"):
        assert "port=5432" not in _deploys_on_the_second_try(site, "shop")
    with subtests.test("a second stack from the repository"):
        _deploys_on_the_second_try(site, "staging")
        assert "backend" not in site.run("image", "ls")

    with subtests.test("the last lines outlast the rollback and the daemon"):
        project.push("Crash", {"compose.yaml": FIXED + CRASH})
        assert "| last-words-42" in site.run("stack", "follow", "shop", status=1)
        assert "worker" not in site.run("stack", "services", "shop")
        site.notified("shop_worker")
        site.cluster.kill("m1", "daemon")
        site.cluster.start("m1", "daemon")
        saved = ("stack", "logs", "--release", "2", "shop")
        wait_until(
            lambda: "last-words-42" in site.cluster.swarmpy(*saved, check=False).stdout, 30, "they are read"
        )
        assert "last-words-42" in site.run("stack", "build-log", "shop")
        stored = site.cluster.swarmpy("stack", "build-log", "shop").stdout
        history = site.run("stack", "history", "--no-trunc", "shop")
        assert "last-words-42" not in stored + history + site.messages.read_text()

    with subtests.test("a fix behind a hung migration"):
        for seconds, cause in ((3600, "it is running on node"), (0, "'swarmpy service rm shop_migrate'")):
            commit = project.push("Migration", {"compose.yaml": FIXED + JOB % seconds})
            site.run("stack", "follow", "--detach", "shop")
            _wait_for_cause(site, cause)
        assert site.rows("stack", "ls")[0]["State"] == "waiting"
        site.run("service", "rm", "shop_migrate")
        site.ended("shop", commit, "succeeded")


def _wait_for_cause(site: Site, cause: str) -> None:
    try:
        wait_until(lambda: cause in site.cluster.swarmpy("stack", "builds", "shop").stderr, 40, cause)
    finally:
        site.run("stack", "builds", "shop")
