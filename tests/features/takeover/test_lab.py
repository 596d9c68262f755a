"""Projects that run under real Compose move into the cluster and out again, while a client writes."""

import re
import shutil

import pytest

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

        shop.swarmpy("stack", "rm", "shop")
        listing = ("network", "ls", "-qf", "name=shop_default")
        wait_until(lambda: not cluster.engine(*listing, node="m1").stdout, 30, "the network is gone")
        shop.compose("up", "-d", "--force-recreate")
        shop.await_rows()
        shop.check_rows()
        assert shop.old() == SERVING
    shop.compose("down")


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
    late = news.acknowledged[-1]
    output = news.swarmpy(*re.findall("swarmpy (stack hand-back --data news)", output)[0].split())
    assert news.old() == SERVING
    news.acknowledged = before
    news.check_rows()
    rows = news.folder / "uploads/rows"
    assert late not in rows.read_text().split()
    news.compose("down")
    [replaced] = re.findall(r"is in snapshot (\w+)", output)
    news.swarmpy("snapshot", "restore", "--overwrite", "--at", replaced, "--from", "m1", str(rows.parent))
    assert late in rows.read_text().split()
