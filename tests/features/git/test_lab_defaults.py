"""On real Engines: the defaults that keep a database, a password, a `.env` and a preview's data safe."""

import json
import re
import shlex
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from swarmpy.features.git.plan.previews import stack_name
from tests import postgres
from tests.e2e.cluster import WEB_1, wait_until
from tests.e2e.outsider import Outsider
from tests.features.git.lab_site import Site, shell, site

__all__ = ["site"]

pytestmark = [
    pytest.mark.lab,
    pytest.mark.ssh,
    pytest.mark.postgres,
    pytest.mark.full,
    pytest.mark.timeout(900),
    pytest.mark.parametrize("site", [1], indirect=True),
]

FAST = "stop_signal: SIGKILL, deploy: {update_config: {monitor: 1s}}"
STATIC = f'FROM {WEB_1}\nCOPY . /site\nENTRYPOINT ["httpd", "-f", "-h", "/site"]\n'
ASK = """
import socket, sys
connection = socket.socket(socket.AF_UNIX)
connection.connect(sys.argv[1])
connection.sendall(f"GET {sys.argv[2]} HTTP/1.0\\r\\n\\r\\n".encode())
print(connection.makefile().read())
"""


def write(folder: Path, files: dict[str, str]) -> str:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return str(folder / "compose.yaml")


def status(site: Site, host: str, path: str) -> str:
    url = f"http://{site.cluster.lab.node('m1').address}{path}"
    return site.curl("--path-as-is", "-o", "/dev/null", "-w", "%{http_code}", "-H", f"Host: {host}", url)


def static_site(site: Site, ci: Outsider, folder: Path) -> None:
    text = f'services: {{web: {{build: ., ports: ["80"], {FAST}}}}}'
    files = {"compose.yaml": text, "Dockerfile": STATIC, "index.html": "", ".env": "A=1", ".git/config": ""}
    deploy = ("stack", "deploy", "-q", "--build", "-c", write(folder, files), "www")
    assert "copies the uncommitted .env" in ci.swarmpy(*deploy, code=1).stderr
    site.run("grant", "add", "www", "host=www.test")
    write(folder, {"compose.yaml": text.replace('ports: ["80"]', 'x-routes: ["www.test,port=80,tls=off"]')})
    ci.swarmpy(*deploy)
    answers = [status(site, "www.test", path) for path in ("/", "/.env", "//%2eenv", "/.git/config")]
    assert answers == ["200", "404", "404", "404"]
    ci.swarmpy("service", "update", "--route-add", "www.test,dotfiles=true", "www_web")
    wait_until(lambda: status(site, "www.test", "/.env") == "200", 30, "the route allows dotfiles")


def database(site: Site, ci: Outsider, folder: Path) -> None:
    text = f"""services:
  db:
    image: {postgres.push(site.cluster)}
    env_file: db.env
    environment: {{DEV_LOGIN: "1", ADMIN_PASSWORD: $ADMIN_PASSWORD}}
    ports: ["5432:5432"]
    volumes: ["data:{postgres.DATA}"]
    deploy: {{update_config: {{monitor: 1s}}}}
volumes: {{data: {{}}}}
"""
    override = 'services: {db: {environment: {DEV_LOGIN: ""}}}'
    file = write(folder, {"compose.yaml": text, "prod.yaml": override, "db.env": 'POSTGRES_PASSWORD="first"'})
    deploy = ("stack", "deploy", "-q", "-c", file, "-c", str(folder / "prod.yaml"), "data")
    assert "add --allow-unset ADMIN_PASSWORD" in ci.swarmpy(*deploy, code=1).stderr
    write(folder, {".env": "ADMIN_PASSWORD="})
    assert "port 5432 is not published" in ci.swarmpy(*deploy).stderr
    assert site.rows("service", "ls", "-f", "name=data_db")[0]["Ports"] == ""
    ci.swarmpy("stack", "rm", "data")
    ci.swarmpy(*deploy)
    assert shell(site, "data_db", 'echo "$POSTGRES_PASSWORD,$DEV_LOGIN"') == "first,\n"

    write(folder, {"db.env": 'POSTGRES_PASSWORD="second"'})
    assert "confirm-password data_db" in ci.swarmpy(*deploy).stderr
    screen = " ".join(site.cluster.swarmpy("status", check=False).stdout.split())
    [cure] = re.findall(r"old password may still be valid.*?'swarmpy (service confirm.*?)'", screen)
    ci.swarmpy(*shlex.split(cure))
    assert "old password" not in site.cluster.swarmpy("status", check=False).stdout


def docker_socket(site: Site, ci: Outsider, folder: Path) -> None:
    def ask(path: str) -> str:
        [container] = site.cluster.container_ids("tool_watch", "m1")
        pid = site.cluster.engine("inspect", "-f", "{{.State.Pid}}", container, node="m1").stdout.strip()
        return site.cluster.exec_on("m1", sys.executable, "-c", ASK, f"/proc/{pid}/root/api", path).stdout

    text = f"""services:
  watch:
    image: {WEB_1}
    stop_signal: SIGKILL
    volumes: ["/var/run/docker.sock:/api:ro"]
    deploy: {{placement: {{constraints: [node.role==manager]}}, update_config: {{monitor: 1s}}}}
"""
    deploy = ("stack", "deploy", "-c", write(folder, {"compose.yaml": text}), "tool")
    [grants] = re.findall("swarmpy (grant add .*)", ci.swarmpy(*deploy, code=1).stderr)
    assert "privileged" not in grants
    site.run(*shlex.split(grants))
    assert "io.swarmpy.docker-socket=cluster" in ci.swarmpy(*deploy).stderr
    assert " 200 " in ask("/services")
    assert re.search(" 403 .*io.swarmpy.docker-socket=cluster", ask("/swarm"), re.DOTALL)
    site.cluster.docker(*deploy)
    [service] = json.loads(site.run("service", "inspect", "tool_watch"))
    assert (
        service["Spec"]["TaskTemplate"]["ContainerSpec"]["Labels"]["io.swarmpy.docker-socket"] == "read-only"
    )


def preview(site: Site, _ci: Outsider, folder: Path) -> None:
    text = f"""services:
  web: {{build: {{args: [NPM_TOKEN]}}, environment: [KEYCLOAK_URL], volumes: ["data:/data"], {FAST}}}
volumes: {{data: {{}}}}
"""
    write(
        folder,
        {"prod.env": "NPM_TOKEN=hidden-token\nKEYCLOAK_URL=https://id.test", "preview.env": "NPM_TOKEN="},
    )
    commit = site.project.push(
        "Start", {"compose.yaml": text, "Dockerfile": f"FROM {WEB_1}\nARG NPM_TOKEN\n"}
    )
    flags = ("--env-file", str(folder / "prod.env"), "--preview-env-file", str(folder / "preview.env"))
    site.follow("shop", "--previews", "cart", "--preview-domain", "p.test", *flags)
    log = site.ended("shop", commit, "succeeded")
    assert ("has the stored credential NPM_TOKEN" in log, "hidden-token" in log) == (True, False)
    commit = site.project.push("Cart", branch="cart")
    name = stack_name("shop", "cart")
    site.ended(name, commit, "succeeded")
    shell(site, f"{name}_web", "echo kept >/data/file")
    assert f"Stopping the preview {name}" in site.run("stack", "unfollow", "shop")
    wait_until(lambda: not shell(site, f"{name}_web", "echo runs"), 60, "the preview has stopped")
    site.run("stack", "follow", "shop")
    site.ended(name, commit, "succeeded", after=1)
    assert shell(site, f"{name}_web", "cat /data/file") == "kept\n"
    site.run("stack", "unfollow", "shop")
    assert f"Removing the preview {name}" in site.run("stack", "rm", "shop")
    wait_until(lambda: name not in site.run("volume", "ls"), 60, "its volume is removed")


def test_safe_defaults(site: Site, tmp_path: Path, subtests: pytest.Subtests) -> None:
    site.run("swarm", "update", "--api-port", "2376")
    stacks = ("--stack=www", "--stack=data", "--stack=tool")
    token = site.cluster.swarmpy("user", "create", "ci", "--role=deployer", *stacks).stdout.strip()
    ci = Outsider(site.cluster, tmp_path, token, "m1")
    ci.variables["DOCKER_HOST"] = site.cluster.socket("w1", "ENGINE_HOST")
    with ThreadPoolExecutor() as pool:
        cases = (static_site, database, docker_socket, preview)
        runs = {case.__name__: pool.submit(case, site, ci, tmp_path / case.__name__) for case in cases}
        for name, run in runs.items():
            with subtests.test(name):
                run.result()
