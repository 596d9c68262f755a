"""The dashboard in Chromium, against a real cluster that loses a node."""

import re
import shlex
from pathlib import Path

import pytest
from playwright.async_api import Page, expect

from tests.e2e.cluster import WEB_1, WEB_2, Cluster, wait_until
from tests.e2e.snapshots import configure
from tests.restic_servers import path_repository
from tests.web.browser import (
    SECTIONS,
    act,
    browser_page,
    dashboard_process,
    go,
    look,
    open_tab,
    region,
    row,
)

__all__ = ["configure"]
pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.browser, pytest.mark.timeout(400)]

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
@pytest.mark.destructive  # it leaves snapshots turned off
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
        await expect(region(page, "History")).to_be_visible()
        key = cluster.swarmpy("snapshot", "create", "--quiet", seconds=200).stdout.strip()
        await expect(row(page, key[:12])).to_contain_text("Complete")
        # The built-in repository of the shared cluster may have snapshots of earlier cases.
        listed = cluster.swarmpy("snapshot", "ls", "--quiet").stdout.split()
        shown = region(page, "History").locator("tbody tr")
        await expect(shown).to_have_count(len(listed))
        for earlier in listed:
            await expect(shown.filter(has_text=earlier[:12])).to_have_count(1)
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
        await expect(region(page, "Quorum")).to_contain_text("3 of 3 managers")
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
    await expect(region(page, "Problems")).to_contain_text("w2Down")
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
    await act(page, "Drain", shows="shop_data stays on node w1")
    await expect(page.get_by_role("status")).to_contain_text("no other node can take")
    await expect(region(page, "Tasks")).to_contain_text("No tasks on this node")
    await act(page, "Activate")
    await expect(row(page, "shop_db.1")).to_contain_text("Running")


async def lose_quorum(cluster: Cluster, page: Page) -> None:
    await go(page, "Overview")
    cluster.kill("m3", "daemon")
    await expect(region(page, "Problems")).to_contain_text("Quorum at risk")
    cluster.kill("m2", "daemon")
    await expect(region(page, "Quorum")).to_contain_text("1 of 3 managers reachable, 2 needed; no leader")
    await expect(page.get_by_role("alert")).to_contain_text(re.compile("through m1 since.*m2: .*m3: "))
    cluster.kill("m1", "daemon")
    await expect(page.get_by_role("alert")).to_contain_text("Manager m1 is away since")
    for name in cluster.managers:
        cluster.start(name, "daemon")
    await expect(region(page, "Quorum")).to_contain_text("3 of 3 managers")
    await expect(page.get_by_role("alert")).to_have_count(0)


BLOG = """
services:
  web:
    image: %s
    command: [sh, -c, "%s"]
    x-routes: ["blog.test,tls=internal"]
    deploy: {placement: {constraints: [node.role==manager]}, update_config: {monitor: 3s}}
  db:
    image: registry:5000/busybox
    init: true
    command: [sh, -c, "echo the needle; seq 1500; head -c 3145728 /dev/urandom >/data/rows; exec sleep 9999"]
    volumes: ["data:/data"]
    deploy: {placement: {constraints: [node.role==worker]}}
volumes:
  data:
"""


async def agrees_with_status(cluster: Cluster, page: Page) -> None:
    await go(page, "Overview")
    headline, *lines = cluster.swarmpy("status", check=False).stdout.splitlines()
    await expect(page.locator(".verdict")).to_have_text(headline)
    for name in ("Nodes", "Quorum", "Services"):
        line = next(line for line in lines if line.startswith(name))
        await expect(region(page, name)).to_have_text(name + line.removeprefix(name).strip())
    for risk in await region(page, "Risks").locator(".label").all_text_contents():
        assert risk[1:] in next(line for line in lines if line.startswith("Risks"))


@pytest.mark.restic
@pytest.mark.destructive
async def test_the_pages_tell_the_truth_about_data(cluster: Cluster, tmp_path: Path) -> None:
    cluster.swarmpy("snapshot", "configure", "--repo", "built-in")  # another test may have turned them off
    file = tmp_path / "compose.yaml"
    for version in ((WEB_1, "exec /bin/serve"), (WEB_2, "echo no such table; exit 3")):
        file.write_text(BLOG % version)
        cluster.swarmpy("stack", "deploy", "--atomic", "-c", str(file), "blog", seconds=120, check=False)
    cluster.swarmpy("snapshot", "create", "--quiet", seconds=200)
    [home] = (task["Node"] for task in cluster.tasks("blog_db"))
    cluster.swarmpy("node", "update", "--availability", "drain", "m3")
    async with dashboard_process(cluster.socket("m1", "SWARMPY_HOST")) as url, browser_page() as page:
        await page.goto(url)
        await look_at_a_failed_release(page)
        await look_at_a_volume(page, home)
        async with dashboard_process(cluster.socket("m1", "SWARMPY_HOST"), "--read-only") as without_buttons:
            await page.goto(without_buttons)
            await follow_the_ways_back(cluster, page, home)
            await page.goto(url)
        for count in (1, 2):
            await go(page, "Volumes")
            cluster.kill(home, "node")
            await expect(row(page, "blog_data")).to_contain_text(f"{home}Out of reach")
            wait_until(lambda: cluster.nodes()[home]["Status"] == "Down", 60, "the node is down")
            if count == 1:
                await look(page, "volumes-lost")
                await go(page, "Overview")
                await expect(region(page, "Problems")).to_contain_text("Waiting for a volume")
                await agrees_with_status(cluster, page)
                await look(page, "overview-problems")
            cluster.start(home, "node")
            cluster.wait_running("blog_db", 1, seconds=90)
        await go(page, "Timeline")
        await expect(page.locator(".entry", has_text="Node went down")).to_have_count(2)
        assert cluster.swarmpy("explain", "--since", "1h").stdout.count("node went down") == 2
        for section in SECTIONS:
            await go(page, section)
            await look(page, section.lower())
        await go(page, "Overview")
        cluster.kill("m1", "node")
        await expect(page.get_by_role("alert")).to_contain_text("Manager m1 is away since")
        await look(page, "away")


async def look_at_a_failed_release(page: Page) -> None:
    await go(page, "Stacks", "blog")
    await row(page, "Failed").get_by_role("button", name="Last lines").press("Enter")
    await expect(page.get_by_role("dialog")).to_contain_text("no such table")
    await look(page, "last-lines")
    await page.keyboard.press("Escape")
    await row(page, "Release 1").get_by_role("button", name="Roll back to it").press("Enter")
    await expect(page.get_by_role("dialog")).to_contain_text("Nothing would change")
    await expect(page.get_by_role("dialog").get_by_role("button", name="Roll back")).to_be_disabled()
    await page.keyboard.press("Escape")
    await expect(region(page, "Snapshots")).to_contain_text("Before release 2")
    await look(page, "stack")


async def follow_the_ways_back(cluster: Cluster, page: Page, home: str) -> None:
    """Each command that returns data is run as it is shown, and removes a later file."""
    for place, text in (
        (("Volumes",), "blog_data"),
        (("Stacks", "blog"), "Of the whole cluster"),
        (("Stacks", "blog"), "Before release 2"),
    ):
        await go(page, *place)
        command = await page.locator("tbody tr", has_text=text).locator(".command").last.inner_text()
        cluster.engine("exec", *cluster.container_ids("blog_db", home), "touch", "/data/later", node=home)
        cluster.swarmpy(*shlex.split(command)[1:], seconds=120)
        cluster.wait_running("blog_db", 1)
        listed = cluster.engine("exec", *cluster.container_ids("blog_db", home), "ls", "/data", node=home)
        assert listed.stdout.split() == ["rows"], command


async def look_at_a_volume(page: Page, home: str) -> None:
    await go(page, "Volumes")
    await expect(row(page, "blog_data")).to_contain_text(re.compile(f"{home}In useblog_db3(.0.)? MiB"))
    await go(page, "Services", "blog_db")
    for tab in ("Overview", "Explain", "Settings", "Logs"):
        await open_tab(page, tab)
        await look(page, f"service-{tab.lower()}")
    await expect(page.locator(".line").last).to_contain_text("1500")
    await page.get_by_role("searchbox").fill("needle")
    await expect(page.locator(".line .text")).to_have_text(["the needle"])
    await look(page, "log-search")
    await go(page, "Nodes", home)
    await expect(region(page, "Disk")).to_contain_text("at most")
    await look(page, "node")
    await page.get_by_role("button", name="Drain").press("Enter")
    await expect(page.get_by_role("dialog")).to_contain_text("Volume blog_data moves to another node")
    await look(page, "drain")
    await page.keyboard.press("Escape")
