"""On real Engines: a project that was written for Traefik, and one whose own proxy insists on HTTPS."""

import re
import shlex
import subprocess
from pathlib import Path

import pytest

from tests.e2e.cluster import WEB_1, wait_until
from tests.features.git.lab_site import Site
from tests.features.git.shared_lab import shared_lab, site

__all__ = ["shared_lab", "site"]

pytestmark = [pytest.mark.lab, pytest.mark.ssh, pytest.mark.full, pytest.mark.timeout(900)]

SHOP = f"""\
services:
  web:
    image: {WEB_1}
    networks: [default, traefik-public]
    labels:
      - traefik.http.routers.web.rule=Host(`shop.test`)
      - traefik.http.routers.web.entrypoints=web
      - traefik.http.routers.web.middlewares=headers@file
      - traefik.http.services.web.loadbalancer.server.port=80
  admin:
    image: {WEB_1}
    networks: [traefik-public]
    labels:
      - traefik.http.routers.admin.rule=Host(`admin.shop.test`)
      - traefik.http.routers.admin.entrypoints=web
      - traefik.http.routers.admin.middlewares=staff
      - traefik.http.middlewares.staff.basicauth.users=ann:${{HASH?}}
      - traefik.http.services.admin.loadbalancer.server.port=80
networks:
  traefik-public: {{external: true}}
"""


def test_the_second_try_serves_the_labels_routes(site: Site, tmp_path: Path) -> None:
    def status(host: str, *more: str) -> str:
        url = f"http://{site.cluster.lab.node('m1').address}/"
        return site.curl("-o", "/dev/null", "-w", "%{http_code}", "-H", f"Host: {host}", *more, url)

    site.project.push("First", {"compose.yaml": SHOP})
    site.cluster.engine("network", "create", "shop_default", node="m1")
    plan = ("stack", "follow", "--plan", "shop", site.url)
    [key] = re.findall("^ssh-ed25519 .*", site.run(*plan, status=1), re.MULTILINE)
    site.project.authorized_keys.write_text(key)
    said = site.run(*plan, status=1)
    for text in ("--label-routes", "variable HASH", "docker network rm shop_default"):
        assert text in said
    assert not site.rows("stack", "ls")

    site.cluster.engine("network", "rm", "shop_default", node="m1")
    for command in re.findall("swarmpy ((?:set|grant add) .*)", said):
        site.run(*shlex.split(command))
    hashed = subprocess.check_output(["openssl", "passwd", "-6", "sesame"], text=True).strip()
    (variables := tmp_path / "prod.env").write_text(f"HASH='{hashed}'\n")
    flags = ("--label-routes", "--env-file", str(variables))
    assert "+ service shop_admin" in site.run(*plan, *flags)
    assert hashed not in site.run("stack", "follow", *flags, "shop", site.url)
    wait_until(lambda: status("shop.test") == "200", 60, "the site answers")
    assert status("admin.shop.test") == "401"
    assert status("admin.shop.test", "-u", "ann:sesame") == "200"
    assert "0 to update" in site.run("stack", "follow", "--plan", "shop")
    site.run("stack", "settings", "shop")


REDIRECTS = f"""\
services:
  proxy:
    image: {WEB_1}
    stop_signal: SIGKILL
    command:
      - sh
      - -c
      - |
        cat >/www/cgi-bin/index.cgi <<'END'
        #!/bin/sh
        printf 'Status: 308 Moved\\r\\nLocation: https://%s/\\r\\n\\r\\n' "$$HTTP_HOST"
        END
        exec /bin/serve
"""


def test_endless_redirects_fail_the_release(site: Site, tmp_path: Path) -> None:
    (file := tmp_path / "compose.yaml").write_text(REDIRECTS)
    deploy = (
        "stack",
        "deploy",
        "-q",
        "-c",
        str(file),
        "--route",
        "proxy=blog.test,port=80,tls=internal",
        "blog",
    )
    said = site.run(*deploy, status=1)
    assert "got a redirect to the same URL" in said
    assert "port=443,protocol=https" in said
    assert "Endless redirects" in site.cluster.swarmpy("status", check=False).stdout
    file.write_text(REDIRECTS.partition("    command")[0])
    site.run(*deploy)
    assert "Endless redirects" not in site.cluster.swarmpy("status", check=False).stdout
