"""Relative bind sources on real Engines: a stack that is deployed by hand, and then followed."""

import re
from pathlib import Path

import pytest

from tests.e2e.cluster import WEB_1, wait_until
from tests.features.git.lab_site import Site, follow_advice, shell, site

__all__ = ["site"]

pytestmark = [
    pytest.mark.lab,
    pytest.mark.ssh,
    pytest.mark.full,
    pytest.mark.engines,
    pytest.mark.timeout(900),
]

BY_HAND = f"""
x-fast: &fast {{stop_grace_period: 1s, deploy: {{update_config: {{monitor: 1s}}}}}}
services:
  db:
    <<: *fast
    image: {WEB_1}
    volumes: ["./data/db:/db", "./initdb:/initdb:ro"]
"""
FOLLOWED = f"""{BY_HAND}
  backup:
    <<: *fast
    image: {WEB_1}
    volumes: ["./data:/all:ro"]
  web:
    <<: *fast
    build: .
    user: nobody
    environment: [PORT=8080]
    volumes: [".:/app", /app/node_modules, "./storage:/app/storage", "./empty:/app/etc/empty", "./a:/app/etc/a"]
"""
FILES = {
    "Dockerfile": f"FROM {WEB_1}\nCOPY a /app/node_modules/a\nVOLUME /app/cache\n",
    "initdb/run.sh": "#!/bin/sh\necho ran\n",
    "storage/logs/.gitkeep": "",
    "empty": "",
    "a": "one\n",
    "large": "x" * (11 << 20),
}


@pytest.mark.parametrize("site", [1], indirect=True)
def test_a_stack_gets_its_own_files_and_keeps_its_data(
    site: Site, subtests: pytest.Subtests, tmp_path: Path
) -> None:
    cluster = site.cluster
    project = site.project
    project.push("Files", FILES | {"compose.yaml": BY_HAND, ".gitignore": "data\n"})
    (project.work / "initdb/run.sh").chmod(0o755)
    (project.work / "initdb/link").symlink_to("run.sh")
    for node in ("m1", "w1"):  # the nodes share the host's files, and must not have the project
        cluster.exec_on(node, "mount", "-t", "tmpfs", "tmpfs", str(project.work))
    assert "initdb is sent" in site.run("stack", "deploy", "-c", str(project.work / "compose.yaml"), "shop")
    cluster.wait_running("shop_db", 1)
    assert shell(site, "shop_db", "echo row >/db/rows; /initdb/link") == "ran\n"

    commit = project.push("First", {"compose.yaml": FOLLOWED})
    command = ("stack", "follow", "--interval", "5s", "shop", site.url)
    project.authorized_keys.write_text(re.findall("(?m)^ssh-ed25519 .*", site.run(*command, status=1))[0])
    follow_advice(site, site.run(*command, status=1), tmp_path)
    assert site.ended("shop", commit, "succeeded").count("/app is read-only") == 1

    with subtests.test("volumes"):
        assert shell(site, "shop_db", "cat /db/rows; /initdb/link") == "row\nran\n"
        assert shell(site, "shop_backup", "cat /all/db/rows") == "row\n"
        assert shell(site, "shop_web", "cd /app/storage; touch x logs/x; ls") == "logs\nx\n"
    read = "cd /app; cat a etc/a etc/empty node_modules/a"
    with subtests.test("files"):
        assert shell(site, "shop_web", f"{read}; wc -c <large") == "one\n" * 3 + f"{11 << 20}\n"
        assert "Read-only file system" in shell(site, "shop_db", "touch /initdb/x")
    with subtests.test("a push and its rollback"):
        database = shell(site, "shop_db", "hostname")
        site.ended("shop", project.push("Second", {"a": "two\n"}), "succeeded")
        assert shell(site, "shop_web", read) == "two\n" * 3
        site.run("stack", "rollback", "shop")
        assert shell(site, "shop_web", read) == "one\n" * 3
        assert shell(site, "shop_db", "hostname") == database
    with subtests.test("a drain, and a reboot"):
        site.run("node", "update", "--availability", "drain", "m1")
        wait_until(
            lambda: len(cluster.engine("ps", "-q", node="w1").stdout.split()) == 3, 60, "all have moved"
        )
        cluster.kill("w1", "node")
        cluster.start("w1", "node")
        wait_until(lambda: shell(site, "shop_web", f"{read} storage/x") == "one\n" * 3, 60, "web is back")
        wait_until(lambda: shell(site, "shop_backup", "cat /all/db/rows") == "row\n", 60, "the data is back")
    with subtests.test("a folder of a volume becomes a volume"):
        split = FOLLOWED.replace('".:/app",', '".:/app", "./storage/logs:/logs",')
        log = site.ended("shop", project.push("Third", {"compose.yaml": split}), "failed")
        site.run("service", "scale", "shop_web=0")
        follow_advice(site, log, tmp_path)
        assert shell(site, "shop_web", "touch /logs/y; ls /app/storage/logs") == "x\ny\n"
