"""`stack clone` on real Engines, as a deployer over TLS and with default settings."""

import json
import re
import shlex
import subprocess
import sys
from contextlib import ExitStack, contextmanager

import pytest

from swarmpy.lab import lab as labs
from tests.e2e.cluster import wait_until
from tests.e2e.outsider import Outsider
from tests.e2e.private_labs import new_lab

pytestmark = [pytest.mark.lab, pytest.mark.restic, pytest.mark.full, pytest.mark.timeout(900)]

SHOP = """
version: "3.8"
x-service: &service
  image: registry:5000/web:1
  restart: always
  stop_grace_period: 1ms
  dns: [%(client)s]
  networks: [default, proxy]
services:
  web:
    <<: *service
    x-routes: ["shop.test,tls=off,port=80"]
    ports: ["8080:80"]
    environment: {SITE: "http://shop.test/"}
    secrets: [key]
    volumes: ["data:/data", "named:/named", "%(folder)s/bind:/bind", "bound:/bound", /anonymous, "empty:/empty"]
    deploy: {placement: {constraints: [node.role==worker]}, update_config: {monitor: 1ms}}
  worker:
    <<: *service
    deploy: {replicas: 2, update_config: {monitor: 1ms}}
networks:
  proxy: {external: true}
secrets:
  key: {file: key.txt}
volumes:
  data:
  empty:
  named: {name: shared-name}
  bound: {driver_opts: {type: none, o: bind, device: %(folder)s/bound}}
"""
BEARER = ("-H", "Authorization: Bearer token")
PATHS = ("/data", "/named", "/bind", "/bound", "/anonymous")
LISTENER = """
import selectors, socket
selector = selectors.DefaultSelector()
tcp, udp = socket.create_server(("", 7000)), socket.socket(type=socket.SOCK_DGRAM)
udp.bind(("", 53))
for one in (tcp, udp):
    selector.register(one, selectors.EVENT_READ)
print("ready", flush=True)
while True:
    for key, _ in selector.select():
        if key.fileobj is udp:
            print(udp.recv(512), flush=True)
        else:
            with tcp.accept()[0] as client:
                print(client.recv(512), flush=True)
                client.sendall(b"HTTP/1.0 200 OK\\r\\n\\r\\n")
"""


class Deployer:
    def __init__(self, cluster, directory, *stacks):
        cluster.swarmpy("swarm", "update", "--api-port", "2376")
        flags = [f"--stack={stack}" for stack in stacks]
        token = cluster.swarmpy("user", "create", "ci", "--role=deployer", "--grant=exec", *flags).stdout
        self.outsider = Outsider(cluster, directory, token.strip(), "m1")

    def run(self, command, code=0):
        """Show the output as it comes. Copying a site can take longer than `Outsider.run` waits."""
        print(f"$ {command}")
        words = self.outsider.command(*shlex.split(command.removeprefix("swarmpy ")))
        output = ""
        with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
            for line in process.stdout:
                print(line, end="", flush=True)
                output += line
        assert process.returncode == code, output
        return output


def password_in(output):
    return re.search(r"not shown again:\n +(\w+)", output)[1]


@contextmanager
def listening(cluster, node, log):
    """Log what reaches TCP port 7000 and UDP port 53 of a machine, on any of its addresses."""
    command = labs.node_command(cluster.lab, cluster.lab.node(node), [sys.executable, "-c", LISTENER])
    with log.open("w") as file, subprocess.Popen(command, stdout=file) as process:
        try:
            wait_until(lambda: "ready" in log.read_text(), 30, f"{node} listens")
            yield
        finally:
            process.terminate()


class Outside:
    """Listeners on the client, on the nodes and in other stacks, and a script that tries them all."""

    def __init__(self, cluster, logs):
        self.cluster, self.logs = cluster, logs

    def _addresses(self, service):
        task = self.cluster.wait_running(service, 1)[0]["ID"]
        found = json.loads(self.cluster.docker("inspect", task).stdout)[0]["NetworksAttachments"]
        return [address.partition("/")[0] for one in found for address in one["Addresses"] if "." in address]

    def reached(self, tag, *command):
        """Return what a task reaches. `command` is the start of a command line that runs a shell in it."""
        machines = [self.cluster.lab.node(name).address for name in ("c1", "m1", "w1")]
        sites = [*self._addresses("shop_web"), *self._addresses("other"), "other"]
        sites += [f"{machines[1]}:8080", f"{machines[2]}:8081"]
        tries = [
            f"wget -qO- http://{address}:7000/{tag}" for address in (*machines, "172.17.0.1", "172.18.0.1")
        ]
        tries += (f"nslookup {tag}.test {address}" for address in (*machines, ""))
        script = "".join(f"timeout 2 {one} >/dev/null 2>&1 & " for one in tries)
        script += "".join(
            f"(timeout 2 wget -qO- http://{one}/ >/dev/null 2>&1 && echo {one}) & " for one in sites
        )
        answered = self.cluster.swarmpy(*command, "sh", "-c", f"{script} wait").stdout.split()
        return {*answered, *(name for name, log in self.logs.items() if tag in log.read_text())}


def shell(cluster, service, script):
    cluster.wait_running(service, 1)
    return cluster.swarmpy("exec", service, "sh", "-c", script).stdout.split()


def write(cluster, service, text):
    shell(cluster, service, "; ".join(f"echo {text} >{path}/file" for path in PATHS))


def read(cluster, service):
    return shell(cluster, service, "cat " + " ".join(f"{path}/file" for path in PATHS))


def status(cluster, host, *flags):
    options = ("-so", "/dev/null", "--noproxy", "*", "-m", "20", "-w", "%{http_code}", "-H", f"Host: {host}")
    url = f"http://{cluster.lab.node('m1').address}/"
    return cluster.exec_on("c1", "curl", *options, *flags, url, check=False).stdout


def cookie_for(cluster, user):
    """Return the cookie that the clone's route sets, once it accepts the password."""
    wait_until(lambda: status(cluster, "staging.test", "-u", user) == "200", 60, "the password is accepted")
    head = status(cluster, "staging.test", "-u", user, "-D", "-")
    return re.search(r"set-cookie: (swarmpy-clone=\w+)", head)[1]


def check_cookie(cluster, ci):
    """A user's cookie ends with that user's password, and the clone's own password cannot be lifted."""
    update = "service update -d staging_web --route-add staging.test,basic-auth="
    assert "keeps its password" in ci.run(f"{update}none", code=1)
    assert status(cluster, "staging.test", *BEARER) == "401"
    cookie = "swarmpy-clone=" + "0" * 32
    for password in ("first", "second"):
        hashed = subprocess.check_output(["openssl", "passwd", "-6", password], text=True).strip()
        ci.run(f"{update}ann:{hashed}")
        stale, cookie = cookie, cookie_for(cluster, f"ann:{password}")
        assert status(cluster, "staging.test", *BEARER, "-b", cookie) == "200"
        assert status(cluster, "staging.test", *BEARER, "-b", stale) == "401"


def deploy_shop(cluster, tmp_path):
    folder = f"{cluster.lab.node_dir(cluster.lab.node('w1'))}/shop-data"
    cluster.exec_on("w1", "mkdir", "-p", f"{folder}/bind", f"{folder}/bound")
    (tmp_path / "key.txt").write_text("s3cret")
    file = tmp_path / "compose.yaml"
    file.write_text(SHOP % {"client": cluster.lab.node("c1").address, "folder": folder})
    cluster.swarmpy("network", "create", "-d", "overlay", "proxy")
    cluster.create("other", "--network", "proxy", "--publish", "8081:80")
    grants = (
        "network=proxy",
        "volume=shared-name",
        "volume-driver=local",
        f"bind={folder}/bind",
        "port=8080",
    )
    cluster.swarmpy("grant", "add", "shop", "host=shop.test", *grants)
    cluster.swarmpy("grant", "add", "staging", "host=staging.test")
    cluster.swarmpy("stack", "deploy", "-c", str(file), "shop", seconds=120)
    return file


def test_a_clone_reaches_nothing_outside_and_none_of_the_sources_files_whatever_is_deployed(tmp_path):
    with new_lab("clones", workers=1) as cluster, ExitStack() as listeners:
        logs = {node: tmp_path / f"{node}.log" for node in ("c1", "m1", "w1")}
        for node, log in logs.items():
            listeners.enter_context(listening(cluster, node, log))
        outside = Outside(cluster, logs)
        file = deploy_shop(cluster, tmp_path)
        ci = Deployer(cluster, tmp_path, "shop", "staging")
        write(cluster, "shop_web", "one")
        assert outside.reached("source", "exec", "shop_web") > {"c1", "m1", "w1", "other"}
        running = cluster.containers("shop_web", "w1")

        output = ci.run("stack clone --route staging.test,tls=off shop staging")
        assert "reach only each other" in output
        assert "ci (deployer)" in output
        assert cluster.containers("shop_web", "w1") == running
        assert read(cluster, "staging_web") == ["one"] * len(PATHS)
        assert shell(cluster, "staging_web", "echo $SITE; cat /run/secrets/key") == [
            "http://staging.test/",
            "s3cret",
        ]
        assert "reach only each other" in ci.run("explain staging_web")

        def check(tag):
            write(cluster, "shop_web", f"shop-{tag}")
            assert f"shop-{tag}" not in read(cluster, "staging_web")
            write(cluster, "staging_web", tag)
            assert read(cluster, "shop_web") == [f"shop-{tag}"] * len(PATHS)
            cluster.wait_running("staging_worker", 1)
            for command in (("exec", "staging_web"), ("exec", "staging_worker"), ("run", "staging_worker")):
                assert outside.reached(tag, *command) == set()
            own = shell(cluster, "staging_worker", "wget -qO- http://shop_web/; wget -qO- http://web/")
            assert own.count(f"host={shell(cluster, 'staging_web', 'hostname')[0]}") == 2
            assert status(cluster, "staging.test") == "401"
            assert status(cluster, "staging.test", "-u", f"clone:{password_in(output)}") == "200"
            assert status(cluster, "staging.test", *BEARER, "-b", cookie) == "200"
            assert status(cluster, "shop.test") == "200"

        cookie = cookie_for(cluster, f"clone:{password_in(output)}")
        check_cookie(cluster, ci)
        check("cloned")
        ci.run(f"stack deploy -c {file} staging")
        assert read(cluster, "staging_web") == ["cloned"] * len(PATHS)
        check("deployed")
        cluster.docker("stack", "deploy", "-c", str(file), "staging", seconds=120)
        wait_until(lambda: "running" not in ci.run("stack history staging"), 60, "the release has ended")
        assert read(cluster, "staging_web") == ["deployed"] * len(PATHS)
        check("docker")

        ci.run("stack clone --no-isolation shop staging")
        assert outside.reached("lifted", "exec", "staging_web") >= {"c1"}
        assert read(cluster, "staging_web") == ["docker"] * len(PATHS)
