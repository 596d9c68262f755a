"""Pushes to a real git server reach a site without a failed request, also if the leader is killed in a build."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from threading import Event

import pytest

from tests.e2e.cluster import WEB_1, wait_until
from tests.features.git.lab_site import Site, site

__all__ = ["site"]

pytestmark = [pytest.mark.lab, pytest.mark.ssh, pytest.mark.full, pytest.mark.timeout(900)]

COMPOSE = f"""\
services:
  web:
    build: .
    x-routes: ["shop.test,port=80,tls=internal"]
    environment: [POSTGRES_PASSWORD]
  db: {{image: "{WEB_1}", volumes: ["data:/data"]}}
volumes: {{data: {{}}}}
"""


@pytest.mark.parametrize("site", [3], indirect=True)
def test_pushes_reach_the_site_although_the_leader_dies(site: Site, tmp_path: Path) -> None:
    (tmp_path / "prod.env").write_text("POSTGRES_PASSWORD=production-password\n")
    (tmp_path / "preview.env").write_text("POSTGRES_PASSWORD=preview-password\n")
    site.project.push("First", {"compose.yaml": COMPOSE} | dockerfile("first"))
    site.run("grant", "add", "shop", "host=shop.test")
    site.follow(
        "shop",
        *("--env-file", str(tmp_path / "prod.env"), "--preview-env-file", str(tmp_path / "preview.env")),
        *("--previews", "feature/*", "--preview-domain", "preview.test"),
    )
    wait_until(lambda: versions(site) == {"version=first"}, 30, "every node serves the site")
    site.run("exec", "shop_db", "sh", "-c", "echo row >/data/rows")
    [database] = site.cluster.tasks("shop_db")

    with visited(site) as answers:
        push_and_kill_the_leader(site)
    assert answers <= {"version=first", "version=second"}

    with visited(site) as answers:
        broken = dockerfile("broken", "RUN echo no-such-package production-password && false")
        site.ended("shop", site.project.push("Broken", broken), "failed")
        site.notified("no-such-package ***")
        open_and_close_a_preview(site)
    assert answers == {"version=second"}

    states = [row["State"] for row in site.rows("stack", "builds", "shop")]
    assert states == ["succeeded", "succeeded", "failed"]
    assert [task["ID"] for task in site.cluster.tasks("shop_db")] == [database["ID"]]
    assert site.run("exec", "shop_db", "cat", "/data/rows") == "row\n"


def dockerfile(version: str, step: str = "") -> dict[str, str]:
    return {"Dockerfile": f"FROM {WEB_1}\nENV VERSION={version}\n{step}\n"}


def versions(site: Site, host: str = "shop.test") -> set[str]:
    """Return the first word of each node's answer, which is empty if a request fails."""
    requests = (("--resolve", f"{host}:443:{node.address}") for node in site.cluster.lab.members)
    return {site.curl("-f", *request, f"https://{host}/").partition(" ")[0] for request in requests}


@contextmanager
def visited(site: Site) -> Iterator[set[str]]:
    """Yield a set that collects the `versions` throughout the block."""
    answers: set[str] = set()
    done = Event()

    def visit() -> None:
        while not done.wait(0.25):
            answers.update(versions(site))

    with ThreadPoolExecutor() as pool:
        visits = pool.submit(visit)
        try:
            yield answers
        finally:
            done.set()
    visits.result()


def push_and_kill_the_leader(site: Site) -> None:
    cluster = site.cluster
    leader = cluster.leader()
    commit = site.project.push("Second", dockerfile("second", "RUN sleep 8"))
    wait_until(lambda: "RUN sleep" in cluster.swarmpy("stack", "build-log", "shop").stdout, 60, "it builds")
    cluster.kill(leader, "daemon")
    other = next(name for name in cluster.managers if name != leader)
    wait_until(
        lambda: any(
            row["ManagerStatus"] == "Leader" and row["Hostname"] != leader
            for row in site.rows("node", "ls", via=other)
        ),
        60,
        "another manager leads",
    )
    cluster.start(leader, "daemon")
    assert "on node w1" in site.ended("shop", commit, "succeeded")
    history = site.rows("stack", "history", "shop")
    assert [row["Description"] for row in history] == ["First", "Second"]
    assert (history[-1]["Author"], history[-1]["Commit"]) == ("Test Author (git)", commit[:7])
    assert versions(site) == {"version=second"}


def open_and_close_a_preview(site: Site) -> None:
    commit = site.project.push("Feature", dockerfile("feature"), "feature/New_Cart")
    wait_until(lambda: len(site.rows("stack", "ls")) == 2, 60, "the preview is listed")
    [preview] = [row["Name"] for row in site.rows("stack", "ls") if row["Name"] != "shop"]
    site.ended(preview, commit, "succeeded")
    host = "feature-new-cart.preview.test"
    wait_until(lambda: versions(site, host) == {"version=feature"}, 30, "the preview answers")
    assert "production-password" not in site.run("service", "inspect", f"{preview}_web")
    assert f"{preview}_data" in site.run("volume", "ls")
    site.project.delete("feature/New_Cart")
    wait_until(lambda: len(site.rows("stack", "ls")) == 1, 120, "the preview is removed")
    assert versions(site, host) == {""}
    assert preview not in site.run("volume", "ls") + site.run("user", "ls") + site.run("network", "ls")
