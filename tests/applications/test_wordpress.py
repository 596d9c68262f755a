"""The commands of the WordPress how-to, read from the page and run in its order by a deployer."""

import json
import re
import sys
import time
from datetime import UTC, datetime
from pathlib import Path

import pytest

from tests.applications import wordpress
from tests.e2e.cluster import wait_until
from tests.e2e.how_to import blocks
from tests.e2e.outsider import Outsider
from tests.e2e.private_labs import new_lab

pytestmark = [pytest.mark.lab, pytest.mark.restic, pytest.mark.full, pytest.mark.timeout(1200)]

UPLOADS = "/var/www/html/wp-content/uploads"
DELEGATE, DEPLOY, SNAPSHOT, ONE_FILE, CLONE, CHANGE_URL, ROLL_BACK, RESTART, RECOVER = blocks("wordpress.md")


class Blog(wordpress.Site):
    """The site is on w1. Only its hosts and its certificate differ from the page's."""

    def __init__(self, cluster, folder):
        super().__init__(cluster, "blog", "https://blog.test")
        self.folder = folder
        self.time = ""
        """Stands for the page's 23:02."""
        cluster.swarmpy("swarm", "update", "--api-port", "2376")
        lines = DELEGATE.replace("example.com", "test").splitlines()
        token, *_ = [cluster.swarmpy(*line.split()[1:]).stdout.strip() for line in lines]
        self.user = Outsider(cluster, folder, token, "m1")
        (folder / "compose.yaml").write_text(wordpress.COMPOSE_FILE.read_text())

    def sh(self, script, code=0):
        script = script.replace("example.com", "test").replace("23:02", self.time)
        script = re.sub(r"(--route \S+)", r"\1,tls=internal", script)
        start = f'swarmpy() {{ {sys.executable} -m swarmpy "$@"; }}; cd; exec 2>&1'
        began = time.monotonic()
        output = self.user.run(
            "bash", "-eo", "pipefail", "-c", f"{start}\n{script}", code=code, seconds=300
        ).stdout
        print(f"$ {script.strip()}\n{output}({time.monotonic() - began:.1f} s)", flush=True)
        return output

    def in_uploads(self, script):
        return self.cluster.swarmpy("exec", "blog_wordpress", "sh", "-c", f"cd {UPLOADS}; {script}").stdout


@pytest.fixture(scope="module")
def blog(tmp_path_factory):
    with new_lab("wordpress", workers=1) as cluster:
        wordpress.provide_images(cluster)
        blog = Blog(cluster, tmp_path_factory.mktemp("blog"))
        cluster.swarmpy("node", "update", "--availability", "pause", "m1")
        blog.sh(DEPLOY)
        blog.install("Evening")
        files = (
            "echo picture >logo.png; echo older >2026/old.png; ln -s /etc out; ln -s ../logo.png 2026/link"
        )
        cluster.swarmpy("exec", "blog_wordpress", "sh", "-c", f"mkdir -p {UPLOADS}/2026")
        blog.in_uploads(files)
        assert "requested" in blog.sh(SNAPSHOT)
        time.sleep(1)
        blog.time = f"{datetime.now(UTC):%FT%TZ}"
        time.sleep(1)
        yield blog


def test_the_page_has_the_file_that_is_deployed():
    assert blocks("wordpress.md", "yaml") == [wordpress.COMPOSE_FILE.read_text()]


def test_a_deleted_upload_returns_and_no_link_is_followed(blog):
    blog.in_uploads("rm logo.png")
    blog.sh(ONE_FILE)
    assert blog.get("/wp-content/uploads/logo.png") == "picture\n"
    assert blog.in_uploads("stat -c %u:%g logo.png") == "33:33\n"

    blog.sh(f"swarmpy cp --at 23:02 blog_wordpress:{UPLOADS} then")
    assert (blog.folder / "then/2026/old.png").read_text() == "older\n"
    assert (blog.folder / "then/2026/link").readlink() == Path("../logo.png")
    refusals = {
        f"{UPLOADS}/out": "is a symbolic link",
        f"{UPLOADS}/out/passwd": "a path that has no symbolic link",
        "/var/www/html/../swarmpy-extras.json": "is in no volume",
    }
    for path, reason in refusals.items():
        assert reason in blog.sh(f"swarmpy cp --at 23:02 blog_wordpress:{path} refused", code=1)
    assert not (blog.folder / "refused").exists()
    assert "has no nobody" in blog.sh("swarmpy cp --chown nobody logo.png blog_wordpress:/tmp", code=1)


def test_a_clone_has_its_own_url_and_data(blog):
    blog.set_title("Live")
    user, password = re.search(r"need the user (\w+) .*:\s+(\S+)", blog.sh(CLONE)).groups()
    staging = wordpress.Site(blog.cluster, "staging", "https://staging.test", ("-u", f"{user}:{password}"))
    blog.sh(CHANGE_URL)
    staging.wait_for_title("Live")
    assert "//blog.test" not in staging.get()
    staging.set_title("Rehearsal")
    blog.wait_for_title("Live")
    blog.sh("swarmpy stack rm staging")


def test_the_site_returns_to_a_time_with_its_release_and_forward_again(blog):
    blog.set_title("Morning")
    blog.in_uploads("echo new >new.png")
    blog.sh("swarmpy service update --quiet --env-add WORDPRESS_DEBUG=0 blog_wordpress")
    output = blog.sh(ROLL_BACK)
    assert "back at release 1" in output
    assert len(set(re.findall(r"~ volume blog_\w+ on w1: its writes since (\S+)", output))) == 1
    blog.wait_for_title("Evening")
    assert "new.png" not in blog.in_uploads("ls")
    assert "WORDPRESS_DEBUG" not in blog.in_uploads("env")

    blog.sh(re.search("To return to the present: (.*)", output)[1])
    blog.wait_for_title("Morning")
    assert blog.get("/wp-content/uploads/new.png") == "new\n"


def test_the_database_restarts_first(blog):
    def task(service):
        (row,) = blog.cluster.tasks(service)
        return json.loads(blog.cluster.docker("inspect", "--type", "task", row["ID"]).stdout)[0]

    before = task("blog_db")
    blog.sh(RESTART)
    assert before["CreatedAt"] < task("blog_db")["Status"]["Timestamp"] < task("blog_wordpress")["CreatedAt"]


def test_a_dump_replaces_the_database(blog):
    blog.set_title("Dumped")
    _, mariadb = blocks("stateful-services.md")
    dump, load = mariadb.replace("shop", "blog").split("\n", 1)
    blog.sh(dump)
    blog.set_title("Later")
    blog.sh(load)
    blog.wait_for_title("Dumped")


def test_a_lost_nodes_site_returns_from_one_snapshot(blog):
    cluster = blog.cluster
    assert "is not down" in blog.sh(RECOVER, code=1)
    blog.set_title("Last")
    blog.sh("swarmpy snapshot create --stack blog")
    cluster.swarmpy("node", "update", "--availability", "active", "m1")
    cluster.kill("w1", "node")
    command = "swarmpy snapshot restore --from w1'"
    wait_until(lambda: command in cluster.swarmpy("status", check=False).stdout, 60, "status has the command")
    output = blog.sh(RECOVER)
    assert len(set(re.findall(r"volume blog_\w+ on m1: .* snapshot (\w+)", output))) == 1
    blog.wait_for_title("Last")
    assert blog.get("/wp-content/uploads/2026/old.png") == "older\n"
