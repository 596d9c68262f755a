"""The dashboard in Chromium, against a real cluster that loses a node."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from playwright.async_api import Page, expect

from tests.e2e.cluster import WEB_1, WEB_2, Cluster
from tests.e2e.snapshots import configure
from tests.restic_servers import path_repository
from tests.web.browser import act, browser_page, dashboard_process, go, open_tab, region, row

__all__ = ["configure"]
pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.browser, pytest.mark.timeout(280)]

MARKUP = "<img src=x onerror=alert(1)>"
PASSWORD = "correct-horse-battery"
STACK = f"""
services:
  web:
    image: {WEB_1}
    ports: ["8080:80"]
    deploy:
      replicas: 4
      update_config: {{delay: 1h}}
      rollback_config: {{parallelism: 0}}
      resources: {{reservations: {{cpus: "0.25", memory: 128M}}}}
  api:
    image: {WEB_1}
    environment: {{TOKEN: {PASSWORD}}}
    secrets: [db_password]
    deploy:
      replicas: 3
      resources: {{reservations: {{cpus: "0.1", memory: 256M}}, limits: {{memory: 256M}}}}
  db:
    image: registry:5000/sleeper
    secrets: [db_password]
    volumes: ["data:/data"]
    deploy: {{placement: {{constraints: [node.hostname==w1]}}}}
secrets:
  db_password: {{file: password}}
volumes:
  data:
"""


async def test_service_page_shows_live_data_from_all_nodes(cluster: Cluster) -> None:
    script = f"printf '{MARKUP}\\033[2J\\n'; echo oops >&2; exec /bin/serve"
    cluster.create(
        "web", "--replicas", "2", "--constraint", "node.role==worker", command=("sh", "-c", script)
    )
    async with dashboard_process(cluster.socket("m2", "SWARMPY_HOST")) as url, browser_page() as page:
        await page.goto(url)
        await go(page, "Services", "web")
        await expect(region(page, "Rollout")).to_contain_text("2 of 2 running")
        await page.get_by_role("button", name="Live").click()
        await expect(region(page, "Memory")).to_contain_text("2 tasks")
        await expect(region(page, "Memory").get_by_role("img")).to_have_accessible_name(re.compile("iB now"))
        await open_tab(page, "Logs")
        await expect(page.locator(".line", has_text=f"{MARKUP}\\x1b[2J")).to_have_count(2)
        await act(page, "Scale", replicas=3)
        await expect(page.locator(".line.stderr", has_text="web.3")).to_contain_text("oops")
        await open_tab(page, "Explain")
        await expect(row(page, "m1")).to_contain_text("node.role")


@pytest.mark.restic
async def test_certificates_and_snapshots_match_the_cli(cluster: Cluster, configure, tmp_path: Path) -> None:
    cluster.create(
        "wiki", "--route", "wiki.test,tls=internal", "--mount", "src=pages,dst=/pages", image=WEB_1
    )
    cluster.wait_running("wiki", 1)
    configure(path_repository(tmp_path))
    async with dashboard_process(cluster.socket("m2", "SWARMPY_HOST")) as url, browser_page() as page:
        await page.goto(url)
        await go(page, "Routes")
        await expect(row(page, "https://wiki.test")).to_contain_text("wiki1/1Valid")
        expires = cluster.swarmpy("route", "ls", "--format", "{{.Expires}}").stdout.strip()
        await expect(row(page, "wiki.test")).to_contain_text(f"Internal CA{expires}")
        await go(page, "Snapshots")
        await expect(region(page, "History")).to_contain_text("No snapshots yet")
        key = cluster.swarmpy("snapshot", "create", "--quiet", seconds=200).stdout.strip()
        await expect(row(page, key[:12])).to_contain_text("Complete")
        await expect(row(page, "pages").locator(".badge")).to_have_text("OK")


@pytest.mark.destructive
async def test_views_and_actions_while_nodes_fail(cluster: Cluster, tmp_path: Path) -> None:
    (tmp_path / "password").write_text(PASSWORD)
    (tmp_path / "compose.yaml").write_text(STACK)
    cluster.swarmpy("stack", "deploy", "--detach", "-c", str(tmp_path / "compose.yaml"), "shop")
    cluster.create("metrics", "--mode", "global", image="registry:5000/sleeper")
    cluster.create("transcoder", "--constraint", "node.labels.gpu==true", image="registry:5000/sleeper")
    async with dashboard_process(cluster.socket("m1", "SWARMPY_HOST")) as url, browser_page() as page:
        await page.goto(url)
        await expect(region(page, "Quorum margin")).to_contain_text("1 manager can fail")
        await expect(region(page, "Tasks")).to_contain_text("13 of 14 running")
        await look_at_lists(page)
        await lose_a_worker_and_update(cluster, page)
        await use_actions(cluster, page)
        await lose_quorum(cluster, page)


async def look_at_lists(page: Page) -> None:
    await go(page, "Stacks", "shop")
    await expect(row(page, "shop_web")).to_contain_text("4/4")
    await go(page, "Networks")
    await expect(row(page, "shop_default")).to_contain_text("shop_api")
    await go(page, "Volumes")
    await expect(row(page, "shop_data")).to_contain_text("w1In useshop_db")
    await go(page, "Secrets")
    await expect(row(page, "shop_db_password")).to_contain_text("shop_apishop_db")
    await go(page, "Services", "transcoder")
    await open_tab(page, "Explain")
    await expect(region(page, "Summary")).to_contain_text("gpu")


async def lose_a_worker_and_update(cluster: Cluster, page: Page) -> None:
    await go(page, "Overview")
    cluster.kill("w2", "node")
    await expect(region(page, "Problems").get_by_role("listitem").first).to_contain_text(
        re.compile("w2.*Down")
    )
    await expect(region(page, "Tasks")).to_contain_text("12 of 13 running")
    cluster.swarmpy("service", "update", "-d", "--update-parallelism", "2", "--image", WEB_2, "shop_web")
    await expect(region(page, "Rollouts")).to_contain_text("2 of 4 updated")
    await go(page, "Events")
    await expect(row(page, "w2").first).to_contain_text("→ down")
    await go(page, "Volumes")
    await expect(page.locator(".notice")).to_contain_text("w2")


async def use_actions(cluster: Cluster, page: Page) -> None:
    await go(page, "Services", "shop_web")
    await act(page, "Roll back", shows=WEB_2)
    await expect(region(page, "Rollout")).to_contain_text("Rollback completed")
    assert {task["Image"].partition("@")[0] for task in cluster.wait_running("shop_web", 4)} == {WEB_1}
    await go(page, "Services", "shop_db")
    [before] = cluster.tasks("shop_db")
    await act(page, "Restart")
    await expect(region(page, "Task history").locator("tbody .badge")).to_have_text(["Running", "Shutdown"])
    assert cluster.tasks("shop_db")[0]["ID"] != before["ID"]
    await go(page, "Nodes", "w1")
    await act(page, "Drain", shows="volumes of shop_db stay on this node")
    await expect(page.get_by_role("status")).to_contain_text("no other node can take")
    await expect(region(page, "Tasks")).to_contain_text("No tasks on this node")
    await act(page, "Activate")
    await expect(row(page, "shop_db.1")).to_contain_text("Running")


async def lose_quorum(cluster: Cluster, page: Page) -> None:
    await go(page, "Overview")
    cluster.kill("m3", "daemon")
    await expect(region(page, "Problems")).to_contain_text("Quorum at risk")
    cluster.kill("m2", "daemon")
    await expect(region(page, "Quorum margin")).to_contain_text("Lost")
    cluster.kill("m1", "daemon")
    await expect(page.get_by_role("alert")).to_contain_text("Disconnected from the manager")
    for name in cluster.managers:
        cluster.start(name, "daemon")
    await expect(region(page, "Quorum margin")).to_contain_text("1 manager can fail")
    await expect(page.get_by_role("alert")).to_have_count(0)
