"""On real Engines: what ordinary projects have, and what their admins do, by following our own advice."""

import re
import shlex
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event

import pytest

from tests.e2e.cluster import WEB_1, wait_until
from tests.features.git.lab_site import Site, site

__all__ = ["site"]

pytestmark = [
    pytest.mark.lab,
    pytest.mark.ssh,
    pytest.mark.full,
    pytest.mark.timeout(900),
    pytest.mark.parametrize("site", [1], indirect=True),
]

DOCKERFILE = f"""FROM {WEB_1}
ENV PORT=3000
EXPOSE 22 3000
HEALTHCHECK --interval=1s --retries=3 CMD echo private-output; wget -qO /dev/null http://127.0.0.1:3000/
"""
PROJECT = """\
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
ROUTE = "shop.test,tls=off"


def test_a_project_with_an_ignored_secret_a_time_zone_ssh_and_a_worker(
    site: Site, subtests: pytest.Subtests, tmp_path: Path
) -> None:
    for node in ("m1", "w1"):
        (site.cluster.lab.node_dir(site.cluster.lab.node(node)) / "etc/timezone").unlink(missing_ok=True)
    first = site.project.push("First", {"Dockerfile": DOCKERFILE, "compose.yaml": PROJECT})
    site.run("grant", "add", "shop", "bind-ro=/etc/timezone")
    follow = ("stack", "follow", "--interval", "5s", "--route", f"web={ROUTE}", "shop", site.url)
    site.project.authorized_keys.write_text(
        re.findall(r"(?m)^ssh-ed25519 .*", site.run(*follow, status=1))[0]
    )
    site.run(*follow, status=1)
    [advice] = re.findall(r"`swarmpy (stack env set .*?)`", site.ended("shop", first, "failed"))
    assert "Not deployed" in site.cluster.swarmpy("status", check=False).stdout
    (tmp_path / "password").write_text("hunter22\n")
    site.run(*shlex.split(advice.replace("FILE", str(tmp_path / "password"))))
    assert "/etc/timezone is not mounted" in site.run("stack", "follow", "shop")
    assert site.run("exec", "shop_web", "cat", "/run/secrets/password") == "hunter22\n"
    assert "hunter22" not in site.run("stack", "env", "ls", "shop")
    assert "port 3000" in site.run("explain", "shop_web")

    with subtests.test("a worker inherits the health check"):
        commit = site.project.push("Worker", {"compose.yaml": PROJECT.replace("secrets:\n", WORKER % "")})
        [line] = set(re.findall(r"inherits .* add `(.*?)`", site.ended("shop", commit, "failed")))
        assert "private-output" not in site.run("explain", "--since", "1h", "shop")
        cured = PROJECT.replace("secrets:\n", WORKER % f", {line}")
        site.ended("shop", site.project.push("Cure", {"compose.yaml": cured}), "succeeded")
        assert "private-output" not in site.messages.read_text()

    with subtests.test("the host moves away and back"):
        done = Event()

        def visit() -> list[str]:
            statuses = []
            while not done.wait(0.05):
                url = f"http://{site.cluster.lab.node('w1').address}/"
                statuses.append(
                    site.curl("-o", "/dev/null", "-w", "%{http_code}", "-H", "Host: shop.test", url)
                )
            return statuses

        site.cluster.create("other", "--stop-signal", "SIGKILL")
        with ThreadPoolExecutor() as pool:
            visits = pool.submit(visit)
            try:
                add = ("service", "update", "--route-add")
                assert "after=shop_web" in site.run(*add, f"{ROUTE},port=80", "other", status=1)
                site.run(*add, f"{ROUTE},port=80,after=shop_web", "other")
                site.run("stack", "follow", "--route-rm", "shop.test", "shop")
                assert "other" in site.run("route", "ls")
                site.run(*add, f"{ROUTE},port=80", "other")
                site.run("stack", "follow", "--route", f"web={ROUTE},after=other", "shop")
                site.run("service", "update", "--route-rm", "shop.test", "other")
                assert "shop_web" in site.run("route", "ls")
                time.sleep(2)
            finally:
                done.set()
        print(len(visits.result()), "requests")
        assert set(visits.result()) == {"200"}


def test_a_damaged_log_a_hung_job_and_a_host_port(site: Site, subtests: pytest.Subtests) -> None:
    cluster = site.cluster
    job = ("--mode", "replicated-job", "--schedule", "* * * * *", "--stop-signal", "SIGKILL")
    cluster.create("report", *job, command=("sleep", "999"))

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

    with subtests.test("a run that does not end"):

        def is_reported() -> bool:
            time.sleep(3)
            return "Run does not end" in cluster.swarmpy("status", check=False).stdout

        wait_until(is_reported, 240, "two runs were skipped")
