"""On real Engines: what is private stays so, through routes, previews, failed releases and a restore."""

import json
import re
import shlex
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from swarmpy.features.git.plan.previews import stack_name
from tests import postgres
from tests.e2e.cluster import WEB_1, wait_until
from tests.e2e.images import log
from tests.e2e.outsider import Outsider
from tests.features.git.lab_site import Site, shell
from tests.features.git.shared_lab import shared_lab, site

__all__ = ["shared_lab", "site"]

pytestmark = [pytest.mark.lab, pytest.mark.ssh, pytest.mark.full, pytest.mark.timeout(900)]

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


@pytest.mark.destructive
def test_what_was_private_stays_so(site: Site, tmp_path: Path, subtests: pytest.Subtests) -> None:
    for step in (stored_route_and_preview, ports_and_networks, restore):
        with subtests.test(step.__name__):
            step(site, tmp_path)


MARK = "Zq7marked"
MARKED = """\
secrets:
  key: {file: key.txt}
services:
  web:
    %s
    environment: [PW, POSTGRES_PASSWORD]
    labels: {note: "${PW}"}
    secrets: [key]
    stop_grace_period: 1s
    deploy:
      restart_policy: {condition: none}
      update_config: {monitor: 2s}
      rollback_config: {monitor: 1s}
"""
IMAGE = f"image: {WEB_1}\n    "
PRINT = "echo has ${PW} and $$(cat /run/secrets/key) in /var/lib/postgresql/data; exit 1"
PRINTED = "has *** and *** in /var/lib/postgresql/data"
FAILURES = {
    "the loader": (IMAGE + "init: ${PW}", '"***"'),
    "the build": ("build: {context: ., args: [PW]}", "built with ***"),
    "the command": (IMAGE + "command: PGPASSWORD=${PW} psql", "PGPASSWORD=***"),
    "the user": (IMAGE + "user: ${PW}", "user ***"),
    "a crash": (IMAGE + f"command: [sh, -c, '{PRINT}']", PRINTED),
    "the health check": (IMAGE + f"healthcheck: {{test: '{PRINT}', interval: 1s, retries: 1}}", "unhealthy"),
}
REPORTS = (
    *("stack history --no-trunc vault", "stack builds --format json vault", "stack ps --no-trunc vault"),
    *("stack diff vault 1 2", "stack ls", "explain vault_web", "explain --since 1h"),
    "events --since 1h --until 0s",
)


def test_a_marked_value_stays_private(site: Site, tmp_path: Path) -> None:
    cluster = site.cluster
    site.run("swarm", "update", "--api-port", "2376")
    users = {role: Outsider(cluster, tmp_path, _token(site, role), "m1") for role in ("viewer", "deployer")}
    dockerfile = f"FROM {WEB_1}\nARG PW\nRUN echo built with $PW && false\n"
    site.project.push("First", {"compose.yaml": MARKED % IMAGE, "Dockerfile": dockerfile, "key.txt": "none"})
    (tmp_path / "prod.env").write_text(f"PW={MARK}-variable\nPOSTGRES_PASSWORD=postgres\n")
    (tmp_path / "key").write_text(f"{MARK}-file\n")
    previews = ("--previews", "cart", "--preview-domain", "preview.test")
    site.follow("vault", "--env-file", str(tmp_path / "prod.env"), *previews)
    store = ("stack", "env", "set", "--path", "key.txt", "--value-file", str(tmp_path / "key"), "vault")
    outputs = {"the change": users["deployer"].swarmpy(*store).stdout}
    assert f"{MARK}-file" in site.run("exec", "vault_web", "cat", "/run/secrets/key")

    for name, (text, expected) in FAILURES.items():
        commit = site.project.push(name, {"compose.yaml": MARKED % text})
        outputs[name] = site.ended("vault", commit, "failed") + site.run("stack", "ps", "--no-trunc", "vault")
        assert expected in outputs[name], name
        wait_until(lambda: site.rows("stack", "history", "vault")[-1]["State"] != "running", 60, "it is back")
    site.notified("PGPASSWORD=***")

    site.project.push(
        "Cart", {"compose.yaml": MARKED % (IMAGE + "command: sh -c 'echo hello; sleep 999'")}, "cart"
    )
    wait_until(lambda: len(site.rows("stack", "ls")) == 2, 60, "the preview is listed")
    [preview] = [row["Name"] for row in site.rows("stack", "ls") if row["Name"] != "vault"]
    users["deployer"].swarmpy(
        "stack", "env", "set", "--no-deploy", "--previews", "vault", "PW=", "POSTGRES_PASSWORD="
    )
    users["deployer"].swarmpy("stack", "env", "set", "--no-deploy", "--previews", *store[3:])
    assert "succeeded" in users["deployer"].swarmpy("stack", "follow", preview).stdout
    for user in users.values():
        assert "hello" in user.swarmpy("stack", "logs", preview).stdout

    for words in (*REPORTS, "stack env ls vault", "stack rollback --plan --to 1 vault"):
        outputs[words] = site.run(*words.split())
    for words in (*REPORTS, "service inspect vault_web", "stack diff --reveal vault 1 3"):
        outputs[f"a viewer's {words}"] = users["viewer"].swarmpy(*words.split()).stdout
    outputs["status"] = cluster.swarmpy("status", check=False).stdout
    outputs["notifications"] = site.messages.read_text()
    outputs |= {f"the log of {node}": log(cluster, node) for node in ("m1", "w1")}
    leaks = [(name, line) for name, text in outputs.items() for line in text.splitlines() if MARK in line]
    assert leaks == []
    for name in ("stack history --no-trunc vault", "explain --since 1h", REPORTS[-1], "the log of m1"):
        assert "PGPASSWORD=***" in outputs[name], name
    assert MARK in site.run("stack", "env", "ls", "--reveal", "vault")


def _token(site: Site, role: str) -> str:
    return site.cluster.swarmpy("user", "create", role, "--role", role, "--stack", "vault").stdout.strip()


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


def path_status(site: Site, host: str, path: str) -> str:
    url = f"http://{site.cluster.lab.node('m1').address}{path}"
    return site.curl("--path-as-is", "-o", "/dev/null", "-w", "%{http_code}", "-H", f"Host: {host}", url)


def static_site(site: Site, ci: Outsider, folder: Path) -> None:
    text = f'services: {{web: {{build: ., ports: ["80"], {FAST}}}}}'
    files = {"compose.yaml": text, "Dockerfile": STATIC, "index.html": "", ".env": "A=1", ".git/config": ""}
    files |= {"compose.yaml": text.replace("build: .", "build: ., env_file: conf/live"), "conf/live": "B=1"}
    text = files["compose.yaml"]
    deploy = ("stack", "deploy", "-q", "--build", "-c", write(folder, files), "www")
    assert "copies private files (.env, .git, conf/live)" in ci.swarmpy(*deploy, code=1).stderr
    site.run("grant", "add", "www", "host=www.test")
    write(folder, {"compose.yaml": text.replace('ports: ["80"]', 'x-routes: ["www.test,port=80,tls=off"]')})
    ci.swarmpy(*deploy)
    answers = [path_status(site, "www.test", path) for path in ("/", "/.env", "//%2eenv", "/.git/config")]
    assert answers == ["200", "404", "404", "404"]
    assert path_status(site, "www.test", "/conf/%6cive") == "404"
    ci.swarmpy("set", "www_web", "public-file=live")
    wait_until(lambda: path_status(site, "www.test", "/conf/live") == "200", 30, "the choice allows it")
    ci.swarmpy("service", "update", "--route-add", "www.test,dotfiles=true", "www_web")
    wait_until(lambda: path_status(site, "www.test", "/.env") == "200", 30, "the route allows dotfiles")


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
    [closed] = advice(ci.swarmpy(*deploy, code=1).stderr, "set")
    ci.swarmpy(*closed)
    assert "port 5432 is not published" in ci.swarmpy(*deploy).stderr
    assert site.rows("service", "ls", "-f", "name=data_db")[0]["Ports"] == ""
    ci.swarmpy("stack", "rm", "data")
    ci.swarmpy(*closed)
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
    site.follow("market", "--previews", "cart", "--preview-domain", "p.test", *flags)
    log = site.ended("market", commit, "succeeded")
    assert ("has the stored credential NPM_TOKEN" in log, "hidden-token" in log) == (True, False)
    commit = site.project.push("Cart", branch="cart")
    name = stack_name("market", "cart")
    site.ended(name, commit, "succeeded")
    shell(site, f"{name}_web", "echo kept >/data/file")
    assert f"Stopping the preview {name}" in site.run("stack", "unfollow", "market")
    wait_until(lambda: not shell(site, f"{name}_web", "echo runs"), 60, "the preview has stopped")
    site.run("stack", "follow", "market")
    site.ended(name, commit, "succeeded", after=1)
    assert shell(site, f"{name}_web", "cat /data/file") == "kept\n"
    site.run("stack", "unfollow", "market")
    assert f"Removing the preview {name}" in site.run("stack", "rm", "market")
    wait_until(lambda: name not in site.run("volume", "ls"), 60, "its volume is removed")


@pytest.mark.postgres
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
