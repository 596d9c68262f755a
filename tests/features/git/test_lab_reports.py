"""On real Engines: what swarmpy tells its user, from a first try that lacks everything to a hung job, and its advice."""

import re
import shlex
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from threading import Event

import pytest

from tests.e2e.cluster import WEB_1, wait_until
from tests.features.git.lab_site import Site
from tests.features.git.shared_lab import shared_lab, site

__all__ = ["shared_lab", "site"]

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


def test_a_developers_file_needs_only_a_route(site: Site) -> None:
    def status(host: str, port: int = 80) -> str:
        url = f"http://{site.cluster.lab.node('m1').address}:{port}/"
        return site.curl("-o", "/dev/null", "-w", "%{http_code}", "-H", f"Host: {host}", url)

    site.project.push("First", {"compose.yaml": DEVELOPMENT})
    site.follow("draft", "--route", "web=draft.test,tls=off", "--interval", "1h")
    assert (status("draft.test"), status("draft.test", 8000)) == ("200", "000")
    assert "Nothing was stored" in site.run("stack", "follow", "--route", "wbe=draft.test", "draft", status=1)

    move = ("--route", "web=new.test,tls=off", "--route-rm", "draft.test")
    site.project.push("Crash", {"compose.yaml": DEVELOPMENT + CRASH.replace("backend", WEB_1)})
    assert "is back at release 1" in site.run("stack", "follow", *move, "draft", status=1)
    assert (status("draft.test"), status("new.test")) == ("200", "404")

    site.project.push("Fixed", {"compose.yaml": DEVELOPMENT})
    site.run("grant", "add", "draft", "port=8000")
    site.run("stack", "follow", "draft")
    assert (status("draft.test"), status("new.test"), status("any", 8000)) == ("404", "200", "200")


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


FORGE_IMAGE = f"""FROM {WEB_1}
ENV PORT=3000
EXPOSE 22 3000
HEALTHCHECK --interval=1s --retries=3 CMD echo private-output; wget -qO /dev/null http://127.0.0.1:3000/
"""
FORGE = """\
services:
  web:
    build: .
    stop_signal: SIGKILL
    ports: ["2222:22", "3000:3000"]
    volumes: ["/etc/timezone:/etc/timezone:ro"]
    secrets: [password]
secrets:
  password: {file: ./secrets/password.txt}
"""
WORKER = '  worker: {build: ., command: [sleep, "999"], stop_signal: SIGKILL%s}\nsecrets:\n'
ROUTE = "forge.test,tls=off"


def a_project_with_an_ignored_secret_a_time_zone_ssh_and_a_worker(
    site: Site, subtests: pytest.Subtests, tmp_path: Path
) -> None:
    for node in ("m1", "w1"):
        (site.cluster.lab.node_dir(site.cluster.lab.node(node)) / "etc/timezone").unlink(missing_ok=True)
    first = site.project.push("First", {"Dockerfile": FORGE_IMAGE, "compose.yaml": FORGE})
    site.run("grant", "add", "forge", "bind-ro=/etc/timezone")
    follow = ("stack", "follow", "--interval", "5s", "--route", f"web={ROUTE}", "forge", site.url)
    site.project.authorized_keys.write_text(
        re.findall(r"(?m)^ssh-ed25519 .*", site.run(*follow, status=1))[0]
    )
    site.run(*follow, status=1)
    [advice] = re.findall(r"`swarmpy (stack env set .*?)`", site.ended("forge", first, "failed"))
    assert "Not deployed" in site.cluster.swarmpy("status", check=False).stdout
    (tmp_path / "password").write_text("hunter22\n")
    site.run(*shlex.split(advice.replace("FILE", str(tmp_path / "password"))))
    assert "/etc/timezone is not mounted" in site.run("stack", "follow", "forge")
    assert site.run("exec", "forge_web", "cat", "/run/secrets/password") == "hunter22\n"
    assert "hunter22" not in site.run("stack", "env", "ls", "forge")
    assert "port 3000" in site.run("explain", "forge_web")

    with subtests.test("a worker inherits the health check"):
        commit = site.project.push("Worker", {"compose.yaml": FORGE.replace("secrets:\n", WORKER % "")})
        site.ended("forge", commit, "succeeded")
        status = partial(site.cluster.swarmpy, "status", check=False)
        wait_until(lambda: "health check is ignored" in status().stdout, 30, "it is a risk")
        [line] = re.findall(r"`(healthcheck: .*?)`", " ".join(status().stdout.split()))
        assert "private-output" not in site.run("explain", "--since", "1h", "forge")
        cured = FORGE.replace("secrets:\n", WORKER % f", {line}")
        site.ended("forge", site.project.push("Cure", {"compose.yaml": cured}), "succeeded")
        assert "private-output" not in site.messages.read_text()

    with subtests.test("the host moves away and back"):
        done = Event()

        def visit() -> list[str]:
            statuses = []
            while not done.wait(0.05):
                url = f"http://{site.cluster.lab.node('w1').address}/"
                statuses.append(
                    site.curl("-o", "/dev/null", "-w", "%{http_code}", "-H", "Host: forge.test", url)
                )
            return statuses

        site.cluster.create("other", "--stop-signal", "SIGKILL", "--update-monitor", "1s")
        with ThreadPoolExecutor() as pool:
            visits = pool.submit(visit)
            try:
                add = ("service", "update", "--route-add")
                assert "after=forge_web" in site.run(*add, f"{ROUTE},port=80", "other", status=1)
                site.run(*add, f"{ROUTE},port=80,after=forge_web", "other")
                site.run("stack", "follow", "--route-rm", "forge.test", "forge")
                assert "other" in site.run("route", "ls")
                site.run(*add, f"{ROUTE},port=80", "other")
                site.run("stack", "follow", "--route", f"web={ROUTE},after=other", "forge")
                site.run("service", "update", "--route-rm", "forge.test", "other")
                assert "forge_web" in site.run("route", "ls")
                time.sleep(2)
            finally:
                done.set()
        print(len(visits.result()), "requests")
        assert set(visits.result()) == {"200"}


def a_damaged_log_and_a_host_port(site: Site, subtests: pytest.Subtests) -> None:
    cluster = site.cluster

    with subtests.test("zeros in a log"):
        script = "echo before; until [ -e /tmp/go ]; do sleep 0.1; done; echo after; sleep 999"
        cluster.create("talker", "--constraint", "node.hostname==m1", command=("sh", "-c", script))
        cluster.wait_running("talker", 1)
        [container] = cluster.container_ids("talker", "m1")
        path = cluster.engine("inspect", "-f", "{{.LogPath}}", container, node="m1").stdout.strip()
        wait_until(lambda: "before" in site.run("service", "logs", "talker"), 30, "it has printed")
        cluster.exec_on("m1", "truncate", "--size", "+4096", path)
        site.run("exec", "talker", "touch", "/tmp/go")

        def printed() -> list[str]:
            time.sleep(1)
            return site.run("service", "logs", "--raw", "--since", "1h", "talker").split()

        wait_until(lambda: printed() == ["before", "after"], 60, "the later line is shown")

    with subtests.test("a host port and a floating address"):
        site.run("address", "add", cluster.lab.floating_address)
        cluster.create("mail", "--publish", "mode=host,published=2525,target=80")
        wait_until(lambda: "port 2525 has mode=host" in site.run("explain", "mail"), 30, "explain says so")
        assert "Not on the floating address" in cluster.swarmpy("doctor", "--cluster", check=False).stdout


@pytest.mark.destructive
def test_an_admin_follows_the_advice(site: Site, subtests: pytest.Subtests, tmp_path: Path) -> None:
    """The job hangs during the other steps, because it takes minutes to be reported."""
    cluster = site.cluster
    job = ("--mode", "replicated-job", "--schedule", "* * * * *", "--stop-signal", "SIGKILL")
    cluster.create("report", *job, command=("sleep", "999"))
    with subtests.test("an ordinary project"):
        a_project_with_an_ignored_secret_a_time_zone_ssh_and_a_worker(site, subtests, tmp_path)
    a_damaged_log_and_a_host_port(site, subtests)

    with subtests.test("a run that does not end"):

        def is_reported() -> bool:
            time.sleep(3)
            return "Run does not end" in cluster.swarmpy("status", check=False).stdout

        wait_until(is_reported, 240, "two runs were skipped")
