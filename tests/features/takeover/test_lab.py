"""Projects that run under real Compose move into the cluster and out again, while a client writes."""

import asyncio
import re
import shutil

import pytest

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.features.takeover.adapter import EngineProjects
from swarmpy.lab import lab as labs
from swarmpy.lab import layout, nodes
from tests import engines
from tests.e2e.cluster import wait_until
from tests.e2e.private_labs import new_lab
from tests.features.git.server import Project
from tests.features.takeover.server import BROKEN, BUSYBOX, SERVE, Server

pytestmark = [
    pytest.mark.lab,
    pytest.mark.full,
    pytest.mark.compose,
    pytest.mark.debian13,
    pytest.mark.timeout(900),
]
SERVING = {"db": (True, "always"), "web": (True, "unless-stopped")}
STOPPED = {"db": (False, "no"), "web": (False, "no")}
TAKE_OVER = ("stack", "deploy", "--build", "--take-over")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with new_lab("take-over", workers=1, engine_dir=engines.CACHE / engines.DEBIAN_13) as found:
        found.destructive = True
        found.swarmpy("swarm", "update", "--dispatcher-heartbeat", "60s")
        yield found
        logs = tmp_path_factory.mktemp("logs")
        for node in found.lab.members:
            shutil.copy(nodes.log_path(found.lab, node, "daemon"), logs / f"{node.name}.log")


def test_a_failed_release_gives_the_old_containers_their_data_again(cluster, tmp_path):
    blog = Server(cluster, tmp_path / "blog", 8002)
    blog.compose("up", "-d", "--build")
    with blog.client():
        blog.write({"serve": BROKEN})
        output = blog.swarmpy(*TAKE_OVER, "blog", status=1)
        assert "Compose's containers run again on node m1, on the data of snapshot" in output
        assert (blog.old(), blog.tasks()) == (SERVING, [])
        blog.await_rows()
        blog.check_rows()

        blog.write({"serve": SERVE})
        blog.swarmpy(*TAKE_OVER, "--detach", "blog")
        wait_until(lambda: len(blog.tasks()) == 2, 90, "the stack runs without the command")
        blog.await_rows()
        blog.swarmpy("stack", "hand-back", "blog")
        assert (blog.old(), blog.tasks()) == (SERVING, [])
        blog.await_rows()
        blog.compose("up", "-d", "--build")
        blog.await_rows()
        blog.check_rows()
    blog.compose("down")


def test_a_project_moves_in_and_leaves_with_compose_up(cluster, tmp_path):
    shop = Server(cluster, tmp_path / "shop", 8001)
    shop.compose("up", "-d", "--build")
    with shop.client():
        refusal = shop.swarmpy("stack", "deploy", "--build", "shop", status=1)
        assert ("--take-over" in refusal, "Step 1" in refusal) == (True, False)
        shop.write({"other.env": "SECRET=another\n"})
        refusal = shop.swarmpy(*TAKE_OVER, "--env-file", "other.env", "shop", status=1)
        assert "SECRET would differ from container shop-web-1" in refusal
        assert not re.search("another|s3|Step 1", refusal)
        plan = shop.swarmpy(*TAKE_OVER, "--plan", "shop")
        assert plan.count("its data stays in place") == 5
        assert shop.old() == SERVING

        assert "the site was down for" in shop.swarmpy(*TAKE_OVER, "shop")
        assert shop.old() == STOPPED
        shop.await_rows()
        shop.check_rows()
        assert "is up to date" in shop.swarmpy("stack", "deploy", "--build", "shop")

        cluster.kill("m1", "node")
        cluster.start("m1", "node")
        shop.await_rows()
        assert "not found" in cluster.engine("start", "shop-db-1", node="m1", check=False).stderr
        assert shop.old() == STOPPED

        shop.swarmpy("stack", "rm", "shop")
        shop.hide_from("w1")
        shop.swarmpy("stack", "deploy", "--build", "shop")
        shop.await_rows()
        assert "not found" in cluster.engine("start", "shop-db-1", node="m1", check=False).stderr
        shop.check_rows()

        shop.swarmpy("stack", "rm", "shop")
        shop.compose("up", "-d")
        shop.await_rows()
        shop.check_rows()
        wait_until(lambda: shop.old() == SERVING, 30, "they have their restart policies again")
    shop.compose("down")


def test_a_route_replaces_the_projects_proxy_and_the_volumes_outlast_the_old_containers(cluster, tmp_path):
    async def expire(keys):
        client = DockerClient(cluster.socket("m1", "ENGINE_HOST"))
        try:
            return [await EngineProjects(client, None).remove_unused(key) for key in keys]
        finally:
            await client.close()

    site = Server(cluster, tmp_path / "site", 80)
    plain = site.files["compose.yaml"].replace('    ports: ["80:80"]\n', "")
    proxy = f"  proxy: {{image: {BUSYBOX}, command: nc -ll -p 80 -e nc web 80, init: true, ports: ['80:80']}}"
    site.write({"compose.yaml": plain.replace("\nvolumes:", f"\n{proxy}\nvolumes:")})
    site.compose("up", "-d", "--build")
    cluster.engine("exec", "site-proxy-1", "touch", "/note", node="m1")
    site.write({"compose.yaml": plain})
    take_over = (*TAKE_OVER, "--route", "web=site.test,port=80,tls=off", "site")
    with site.client():
        site.swarmpy(*take_over)
        site.await_rows()
        site.swarmpy("stack", "hand-back", "site")
        site.await_rows()
        site.check_rows()

        assert "Container site-proxy-1 stays until you remove it" in site.swarmpy(*take_over)
        volumes = set(cluster.engine("volume", "ls", "-q", node="m1").stdout.split())
        assert asyncio.run(expire(["site-db-1", "site-web-1", "site-proxy-1"])) == [True, True, False]
        assert site.old() == {"proxy": (False, "no")}
        assert volumes <= set(cluster.engine("volume", "ls", "-q", node="m1").stdout.split())
        site.await_rows()
        site.check_rows()
        assert "was removed" in site.swarmpy("stack", "hand-back", "site", status=1)
    site.swarmpy("stack", "rm", "site")


def test_a_followed_stack_takes_over_on_a_worker(cluster, tmp_path):
    wiki = Server(cluster, tmp_path / "wiki", 8003, node="w1")
    repository = Project(tmp_path / "git")
    repository.push("First", wiki.files)
    wiki.compose("up", "-d", "--build")
    host = cluster.lab.node(layout.REGISTRY)
    with repository.served(host.address, 22, labs.node_command(cluster.lab, host, [])) as url, wiki.client():
        follow = ("stack", "follow", "--env-file", ".env", "wiki", url)
        [key] = re.findall("(?m)^ssh-ed25519 .*", wiki.swarmpy(*follow, status=1))
        repository.authorized_keys.write_text(key)
        wiki.swarmpy("grant", "add", "wiki", "port=8003")
        assert "--take-over" in wiki.swarmpy(*follow, status=1)
        assert "wiki_path.uploads is bound to it" in wiki.swarmpy(*follow, "--take-over", "--plan")
        assert "the site was down for" in wiki.swarmpy(*follow, "--take-over")
        assert wiki.old() == STOPPED
        wiki.await_rows()
        wiki.check_rows()

        repository.push("Second", {"serve": f"{SERVE}# changed\n"})
        assert "Updating service wiki_web" in wiki.swarmpy("stack", "follow", "wiki")
        wiki.await_rows()
        wiki.swarmpy("stack", "hand-back", "wiki")
        wiki.await_rows()
        wiki.check_rows()
        assert (wiki.old(), wiki.tasks()) == (SERVING, [])
    wiki.swarmpy("stack", "unfollow", "wiki")
    wiki.compose("down")


def test_a_failure_after_a_client_has_written_keeps_the_data(cluster, tmp_path):
    news = Server(cluster, tmp_path / "news", 8004)
    news.compose("up", "-d", "--build")
    worker = (
        f"  worker: {{image: {BUSYBOX}, command: sh -c 'sleep 2; exit 1', depends_on: [web], restart: 'no'}}"
    )
    news.write({"compose.yaml": news.files["compose.yaml"].replace("\nvolumes:", f"\n{worker}\nvolumes:")})
    with news.client():
        before = list(news.acknowledged)
        output = news.swarmpy(*TAKE_OVER, "news", status=1)
        assert "the data stays as it is, because service news_web was given traffic" in output
        assert news.old() == STOPPED
        news.await_rows()
        news.check_rows()
    written = news.acknowledged
    output = news.swarmpy(*re.findall("swarmpy (stack hand-back --data news)", output)[0].split())
    assert news.old() == SERVING
    news.acknowledged = before
    news.check_rows()
    assert written[-1] not in (news.folder / "uploads/rows").read_text().split()
    news.compose("stop")
    for command in re.findall("swarmpy (snapshot restore .*)", output):
        news.swarmpy(*command.split())
    news.compose("up", "-d", "web")
    news.acknowledged = written
    news.check_rows()
    news.compose("down")
