"""On real Engines: a registry's rebuilds, limits and outages change nothing that runs, and nothing opens."""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmpy.lab import lab as labs
from swarmpy.lab import layout, nodes
from tests.e2e.cluster import WEB_1, wait_until
from tests.features.git import limited_registry
from tests.features.git.lab_site import Site, publish
from tests.features.git.shared_lab import SharedSite, shared_lab, site

__all__ = ["shared_lab", "site"]

pytestmark = [
    pytest.mark.lab,
    pytest.mark.ssh,
    pytest.mark.full,
    pytest.mark.engines,
    pytest.mark.timeout(900),
]

LIMITED = f"registry:{layout.AUTH_REGISTRY_PORT}"
ROUTE = "web=shop.test,port=80,tls=off"
LOGIN = "basic-auth=ann:$6$salt$" + "a" * 86
FAST = "stop_signal: SIGKILL, deploy: {update_config: {monitor: 1s}}"
SHOP = f"""\
services:
  web: {{image: "{WEB_1}", {FAST}, environment: [V=1]}}
  db: {{image: "{LIMITED}/db:17", {FAST}, ports: ["80"], volumes: ["data:/data"]}}
"""
VOLUMES = "volumes: {data: {}}\n"


@pytest.fixture
def limit(site: Site, tmp_path: Path) -> Iterator[Path]:
    """Put a registry with a rate limit in the place of the one with a login. The file turns the limit on."""
    lab = site.cluster.lab
    server = lab.node(layout.REGISTRY)
    nodes.kill_program(lab, server, "locked-registry")
    switch = tmp_path / "limit"
    arguments = [server.address, layout.AUTH_REGISTRY_PORT, layout.REGISTRY_PORT, switch]
    command = [sys.executable, "-I", limited_registry.__file__, *map(str, arguments)]
    with subprocess.Popen(labs.node_command(lab, server, command)):
        yield switch
        if nodes.init_process(lab, server):
            labs.kill(lab, server, "node")


def a_commit_changes_only_what_was_pushed(
    site: Site, limit: Path, tmp_path: Path, subtests: pytest.Subtests
) -> None:
    def push(text: str, **files: str) -> str:
        return site.project.push("Change", {"compose.yaml": text + VOLUMES, **files})

    def waits(commit: str, reason: str) -> None:
        def has_reason() -> bool:
            build = site.rows("stack", "builds", "shop")[-1]
            assert build["State"] != "failed", build
            return build["Commit"] == commit[:7] and reason in str(build)

        wait_until(has_reason, 90, f"the commit waits: {reason}")

    publish(site, tmp_path, "db:17", "old")
    push(SHOP)
    site.follow("shop", "--route", f"{ROUTE},{LOGIN}")
    [database] = site.cluster.tasks("shop_db")
    publish(site, tmp_path, "db:17", "new")
    with subtests.test("a password that is lifted"):
        warning = "route shop.test is less protected: basic-auth is dropped"
        assert warning in site.run("stack", "follow", "--route", f"{ROUTE},basic-auth=none", "shop")
        timeline = ("explain", "--since", "1h", "shop")
        wait_until(lambda: warning in site.cluster.swarmpy(*timeline, check=False).stdout, 60, "it is listed")
    site.run("stack", "follow", "--route-rm", "shop.test", "shop")
    log = site.ended("shop", push(SHOP.replace("V=1", "V=2")), "succeeded")
    with subtests.test("the database is neither restarted nor published"):
        assert [task["ID"] for task in site.cluster.tasks("shop_db")] == [database["ID"]]
        assert [row["Ports"] for row in site.rows("service", "ls")] == ["", ""]
    with subtests.test("a rate limit makes commits wait"):
        limit.touch()
        [newer] = re.findall(r"commit `image: (\S+)`", log)
        upgraded = SHOP.replace(f"{LIMITED}/db:17", newer)
        waits(push(upgraded), "its rate limit is reached")
        built = f"  built: {{build: ., {FAST}}}\n"
        waits(push(SHOP + built, Dockerfile=f"FROM {LIMITED}/db:17\n"), "limits pulls")
        commit = push(upgraded + built)
        waits(commit, "its rate limit is reached")
        limit.unlink()
        site.ended("shop", commit, "succeeded")
        assert site.run("exec", "shop_db", "cat", "/proof") == "new"


def an_only_replica_fails_over_without_its_registry(site: Site, limit: Path, tmp_path: Path) -> None:
    cluster = site.cluster

    def risks() -> str:
        return cluster.swarmpy("doctor", "--cluster", check=False, seconds=120).stdout

    def copies() -> set[str]:
        return set(cluster.engine("images", "-q", "swarmpy.invalid/pushed", node="m1").stdout.split())

    publish(site, tmp_path, "site:1", "site")
    publish(site, tmp_path, "trusted:1", "trusted")
    earlier = copies()
    site.run("node", "update", "--availability", "pause", "m1")
    cluster.create("site", image=f"{LIMITED}/site:1")
    cluster.create("trusted", "--mount", "type=bind,src=/tmp,dst=/host", image=f"{LIMITED}/trusted:1")
    for name in ("site", "trusted"):
        assert cluster.wait_running(name, 1, seconds=90)[0]["Node"] == "w1"
    limit.touch()
    site.run("node", "update", "--availability", "active", "m1")
    wait_until(lambda: copies() - earlier, 120, "m1 has a copy from w1")
    wait_until(lambda: "lacks the image" in risks(), 120, "the image that no worker may give is a risk")
    print(listed := risks())
    assert listed.count("lacks the image") == 1
    assert "takes no image from a worker" in " ".join(listed.split())

    cluster.kill(layout.REGISTRY, "node")
    cluster.kill("w1", "node")
    seconds = wait_until(
        lambda: [one["Node"] for one in cluster.tasks("site")] == ["m1"], 90, "it runs on m1"
    )
    print(f"the replica ran again after {seconds:.1f} s")
    assert site.run("exec", "site", "cat", "/proof") == "site"


STEPS = f"""\
x-counted: &counted {{image: "{WEB_1}", volumes: ["runs:/runs"]}}
services:
  db: {{image: "registry:5000/postgres", stop_signal: SIGKILL, volumes: ["data:/var/lib/postgresql"]}}
  worker:
    build: .
    command: sleep 600
    stop_signal: SIGKILL
    volumes: ["runs:/runs:ro"]
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
  migrate: {{<<: *counted, command: [sh, -c, "echo run >>/runs/migrate"]}}
  seed: {{<<: *counted, command: [sh, -c, "echo run >>/runs/seed"]}}
volumes: {{data: {{}}, runs: {{}}}}
"""
WORKER = f"FROM {WEB_1}\nHEALTHCHECK --interval=1s --retries=1 CMD false\nENV VERSION=%s\n"


def test_commits_run_the_steps_that_are_due_and_leave_the_database(site: SharedSite, tmp_path: Path) -> None:
    def observed() -> list[str]:
        runs = site.run("exec", "steps_worker", "grep", "-c", "run", "/runs/migrate", "/runs/seed")
        return [*runs.split(), site.run("exec", "steps_db", "cat", "/proof")]

    publish(site, tmp_path, "postgres", "17")
    site.project.push("First", {"compose.yaml": STEPS, "Dockerfile": WORKER % 1})
    site.follow("steps")
    publish(site, tmp_path, "postgres", "18")
    log = site.ended("steps", site.project.push("Second", {"Dockerfile": WORKER % 2}), "succeeded")
    assert "because steps_worker gets a new image" in log
    assert observed() == ["/runs/migrate:2", "/runs/seed:1", "17"]
    assert "never passed its image's" in " ".join(
        site.cluster.swarmpy("explain", "steps_worker", check=False).stdout.split()
    )

    site.run("stack", "unfollow", "steps")
    site.run("stack", "rm", "steps")
    site.follow("steps")
    assert observed() == ["/runs/migrate:3", "/runs/seed:2", "17"]


@pytest.mark.destructive
def test_commits_and_failovers_outlast_a_registry(
    site: SharedSite, limit: Path, tmp_path: Path, subtests: pytest.Subtests
) -> None:
    with subtests.test("a commit changes only what was pushed"):
        a_commit_changes_only_what_was_pushed(site, limit, tmp_path, subtests)
    limit.unlink(missing_ok=True)
    site.clear()
    an_only_replica_fails_over_without_its_registry(site, limit, tmp_path)
