"""On a real Engine: a stack's settings outlast deployments and rollbacks by both CLIs, and by a deployer."""

import re
import shlex
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from swarmpy.lab.layout import CLIENT
from tests.e2e.cluster import WEB_1, Cluster, wait_until
from tests.e2e.outsider import Outsider
from tests.e2e.private_labs import new_lab

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(900)]

SHOP = "shop.test,tls=off"


class Shop:
    """Writes the stack's file, and visits its sites."""

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        self.cluster = cluster
        self.file = str(folder / "compose.yaml")

    def write(self, key: str = "1", route: str = "") -> None:
        labels = f", labels: {{io.swarmpy.routes: '{route.replace('$', '$$')}'}}" if route else ""
        fast = "update_config: {monitor: 1s, parallelism: 0}"
        Path(self.file).write_text(
            f"services:\n  web: {{image: '{WEB_1}', stop_signal: SIGKILL, environment: [KEY={key}],\n"
            f"    ports: ['8080:80'], deploy: {{{fast}{labels}}}}}\n"
        )

    def run(self, *words: str, code: int = 0, cli: Callable | None = None) -> str:
        result = (cli or self.cluster.swarmpy)(*words, check=False, seconds=120)
        print("$", *words, f"\n{result.stdout}{result.stderr}", flush=True)
        assert result.returncode == code
        return result.stdout + result.stderr

    def deploy(self, stack: str, *flags: str, code: int = 0) -> str:
        return self.run("stack", "deploy", "-q", "-c", self.file, *flags, stack, code=code)

    def docker(self, *words: str) -> str:
        return self.run(*words, cli=self.cluster.docker)

    def answers(self, host: str, code: str) -> None:
        url = f"http://{self.cluster.lab.node('m1').address}/"
        curl = ("curl", "-sm", "3", "-o", "/dev/null", "-w", "%{http_code}", "-H", f"Host: {host}", url)
        wait_until(lambda: self.cluster.exec_on(CLIENT, *curl, check=False).stdout == code, 60, code)

    def inspect(self, service: str, template: str) -> str:
        return self.cluster.docker("service", "inspect", "-f", template, service).stdout.strip()

    def routes(self, service: str) -> str:
        return self.inspect(service, '{{index .Spec.Labels "io.swarmpy.routes"}}')


def as_a_deployer(shop: Shop, folder: Path) -> None:
    shop.run("swarm", "update", "--api-port", "2376")
    token = shop.cluster.swarmpy("user", "create", "ci", "--role=deployer", "--stack=shop").stdout.strip()
    ci = Outsider(shop.cluster, folder, token, "m1")
    deploy = ("stack", "deploy", "-q", "-c", shop.file)
    shop.write("revoked")
    assert "host=shop.test" in ci.swarmpy(*deploy, "--route", f"web={SHOP}", "shop", code=1).stderr
    shop.run("grant", "add", "shop", "host=shop.test")
    ci.swarmpy(*deploy, "--route", f"web={SHOP}", "shop")
    shop.answers("shop.test", "200")

    shop.write("new")
    ci.swarmpy(*deploy, "shop")
    ci.swarmpy("service", "scale", "-d", "shop_web=3")
    assert "returns KEY to an earlier value" in ci.swarmpy("stack", "rollback", "-q", "shop").stderr
    template = "{{.Spec.Mode.Replicated.Replicas}} {{.Spec.TaskTemplate.ContainerSpec.Env}}"
    assert shop.inspect("shop_web", template) == "3 [KEY=revoked]"
    assert "route shop.test" in ci.swarmpy("stack", "settings", "shop").stdout
    shop.answers("shop.test", "200")


def with_both_clis(shop: Shop) -> None:
    shop.write()
    shop.deploy("blog", "--route", "web=blog.test,tls=off")
    shop.run("service", "update", "-d", "--route-add", "www.test,port=80,tls=off", "blog_web")
    routes = shop.routes("blog_web")
    assert "route www.test" in shop.run("stack", "settings", "blog")
    assert "is up to date" in shop.deploy("blog")
    shop.docker("service", "scale", "-d", "blog_web=0")
    assert "blog_web scaled to 0" in shop.run("stack", "settings", "blog")
    assert "a setting ends (blog_web scaled to 0)" in shop.docker("stack", "deploy", "-c", shop.file, "blog")
    assert "route www.test" in shop.run("stack", "settings", "blog")
    assert shop.routes("blog_web") == routes
    assert shop.inspect("blog_web", "{{len .Endpoint.Ports}}") == "0"
    for host in ("blog.test", "www.test"):
        shop.answers(host, "200")
    assert "Removing setting: route www.test" in shop.run("stack", "rm", "-d", "blog")


def with_a_password(shop: Shop) -> None:
    hashed = subprocess.check_output(["openssl", "passwd", "-6", "secret"], text=True).strip()
    route = "wiki.test,port=80,tls=off"
    shop.write(route=route)
    shop.deploy("wiki")
    shop.write("2", f"{route},basic-auth=ann:{hashed}")
    shop.deploy("wiki")
    shop.answers("wiki.test", "401")
    shop.write("3", route)
    for change in (
        lambda: shop.docker("service", "rollback", "-q", "wiki_web"),
        lambda: shop.run("stack", "rollback", "-q", "--to", "1", "wiki"),
        lambda: shop.docker("stack", "deploy", "-c", shop.file, "wiki"),
        lambda: shop.deploy("wiki"),
    ):
        [advice] = re.findall(r"'swarmpy ([^']*basic-auth=none[^']*)' lifts it", change())
        assert hashed in shop.routes("wiki_web")
    shop.answers("wiki.test", "401")
    shop.run(*shlex.split(advice), "-d")
    shop.answers("wiki.test", "200")

    shop.write("3")
    assert "would take wiki.test offline" in shop.deploy("wiki", code=1)
    shop.answers("wiki.test", "200")
    shop.deploy("wiki", "-d", "--route-rm", "wiki.test")
    shop.answers("wiki.test", "404")


def test_settings_end_only_when_an_operator_ends_them(tmp_path: Path, subtests: pytest.Subtests) -> None:
    with new_lab("kept", workers=0) as cluster:
        shop = Shop(cluster, tmp_path)
        with subtests.test("as a deployer"):
            as_a_deployer(shop, tmp_path)
        for step in (with_both_clis, with_a_password):
            with subtests.test(step.__name__):
                step(shop)
