"""On real Engines: what was private stays so through new routes, previews, deployments and a restore."""

import re
import shlex
import subprocess
from pathlib import Path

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

APP = f'image: "{WEB_1}", stop_signal: SIGKILL, deploy: {{update_config: {{monitor: 1s}}}}'


def login() -> str:
    hashed = subprocess.check_output(["openssl", "passwd", "-6", "secret"], text=True).strip()
    return f"basic-auth=ann:{hashed}"


def status(site: Site, *args: str, port: int = 80) -> str:
    url = f"http://{site.cluster.lab.node('m1').address}:{port}/"
    return site.curl("-m", "3", "-o", "/dev/null", "-w", "%{http_code}", *args, url)


def answers(site: Site, host: str, code: str, *args: str) -> None:
    wait_until(lambda: status(site, "-H", f"Host: {host}", *args) == code, 60, f"{host} answers {code}")


def advice(text: str, start: str) -> list[list[str]]:
    return [shlex.split(found) for found in re.findall(rf"swarmpy ({start}[^`'\n]*)", text)]


def stored_route_and_preview(site: Site, folder: Path) -> None:
    route = f"localhost,port=80,tls=off,{login().replace('$', '$$')}"
    text = (
        f'services:\n  web: {{{APP}, x-routes: ["{route}"], environment: ["P=${{ADMIN_PASSWORD:-admin}}"]}}\n'
    )
    (folder / "prod.env").write_text("ADMIN_PASSWORD=correct-horse\n")
    site.project.push("Start", {"compose.yaml": text})
    flags = ("--previews", "cart", "--preview-domain", "p.test", "--env-file", str(folder / "prod.env"))
    site.follow("shop", "--route", "web=shop.test,tls=off", *flags)
    answers(site, "shop.test", "401")
    answers(site, "shop.test", "200", "-u", "ann:secret")

    commit = site.project.push("Cart", branch="cart")
    wait_until(lambda: len(site.rows("stack", "ls")) == 2, 60, "the preview is listed")
    [preview] = [row["Name"] for row in site.rows("stack", "ls") if row["Name"] != "shop"]
    [command] = advice(site.ended(preview, commit, "failed"), "stack env set")[:1]
    site.run(*(word.replace("=VALUE", "=own-value") for word in command))
    site.ended(preview, commit, "succeeded", after=1)
    assert "P=own-value" in site.run("exec", f"{preview}_web", "env")
    answers(site, "cart.p.test", "401")
    site.run("stack", "follow", "--route", "web=shop.test,tls=off,basic-auth=none", "shop")
    answers(site, "shop.test", "200")


def ports_and_networks(site: Site, folder: Path) -> None:
    file = folder / "compose.yaml"
    route = f"blog.test,tls=off,{login().replace('$', '$$')}"
    text = f"""services:
  web: {{{APP}, ports: ["8080:80"], x-routes: ["{route}"]}}
  cache: {{{APP}, ports: ["6379:6379"]}}
  jail: {{{APP}, network_mode: none}}
"""
    deploy = ("stack", "deploy", "-q", "-c", str(file), "blog")
    file.write_text(text.replace("none", "'service:web'"))
    assert "`internal: true`" in site.run(*deploy, status=1)
    file.write_text(text)
    output = site.run(*deploy)
    answers(site, "blog.test", "401")
    assert {row["Ports"] for row in site.rows("service", "ls")} == {""}
    assert status(site, port=8080) == "000"
    assert "eth0" in site.run("exec", "blog_cache", "cat", "/proc/net/dev")
    assert "eth" not in site.run("exec", "blog_jail", "cat", "/proc/net/dev")
    assert "eth" not in site.run("run", "blog_jail", "cat", "/proc/net/dev")

    site.run("service", "update", "-d", "--route-add", "blog.test,port=80,tls=off,compress=true", "blog_web")
    assert "compress=true" in site.run("service", "inspect", "blog_web")
    answers(site, "blog.test", "200", "-u", "ann:secret")
    assert status(site, "-H", "Host: blog.test") == "401"
    site.run("service", "update", "-d", "--route-add", "blog.test,basic-auth=none", "blog_web")
    answers(site, "blog.test", "200")

    for command in advice(output, "grant add blog port=8080"):
        site.run(*command)
    site.run(*deploy)
    wait_until(lambda: status(site, port=8080) == "200", 60, "the granted port answers")


def restore(site: Site, folder: Path) -> None:
    cluster = site.cluster
    address = cluster.lab.node("w1").address
    (folder / "key").write_text("correct horse battery\n")
    backup = ("--passphrase-file", str(folder / "key"), str(folder / "backup"))
    site.run("swarm", "update", "--api-port", "2376")
    tokens = [
        cluster.swarmpy("user", "create", name, "--role=admin").stdout.strip() for name in ("ann", "eve")
    ]
    join_token = cluster.swarmpy("join-token", "-q", "worker").stdout.strip()
    site.run("backup", *backup)
    site.run("user", "rm", "eve")
    cluster.swarmpy("leave", node="w1", seconds=120)
    cluster.swarmpy("leave", "--force", seconds=120)
    print(printed := cluster.swarmpy("restore", *backup, node="w1", seconds=120).stdout)

    def statuses() -> list[str]:
        request = ("-o", "/dev/null", "-w", "%{http_code}", f"https://{address}:2376/services")
        return [site.curl("-H", f"Authorization: Bearer {token}", *request) for token in tokens]

    wait_until(lambda: "000" not in statuses(), 60, "the API listens")
    assert statuses() == ["401", "401"]
    assert advice(printed, "user resume") == [["user", "resume", "ann", "eve"]]
    cluster.swarmpy("user", "resume", "ann", node="w1")
    assert statuses() == ["200", "401"]
    assert "not current" in cluster.swarmpy("join", "--token", join_token, address, check=False).stderr
    join_token = cluster.swarmpy("join-token", "-q", "worker", node="w1").stdout.strip()
    cluster.swarmpy("join", "--token", join_token, address)


def test_what_was_private_stays_so(site: Site, tmp_path: Path, subtests: pytest.Subtests) -> None:
    for step in (stored_route_and_preview, ports_and_networks, restore):
        with subtests.test(step.__name__):
            step(site, tmp_path)
