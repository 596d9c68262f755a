"""Each way back that a deployer is shown, over TLS and with default settings, gives the data that it names."""

import io
import re
import shlex
import tarfile

import pytest
from playwright.async_api import expect

from tests.e2e.outsider import Outsider
from tests.e2e.private_labs import new_lab
from tests.web.browser import browser_page, dashboard_process, go, region, row

pytestmark = [pytest.mark.lab, pytest.mark.restic, pytest.mark.full, pytest.mark.timeout(900)]

STACK = """
services:
  db:
    image: registry:5000/%s
    command: [sleep, "9999"]
    stop_grace_period: 1ms
    volumes: ["data:/data"]
    deploy: {placement: {constraints: [node.role==worker]}, update_config: {monitor: 1ms}}
volumes:
  data:
"""
TWO_VOLUMES = """
x-service: &service
  image: registry:5000/%s
  command: [sleep, "9999"]
  stop_grace_period: 1ms
services:
  db:
    <<: *service
    volumes: ["data:/data"]
    deploy: {update_config: {monitor: 1ms}}
  web:
    <<: *service
    volumes: ["files:/data"]
    deploy: {update_config: {monitor: 1ms}, labels: {io.swarmpy.snapshot-command: "test ! -e /fail"}}
volumes:
  data:
  files:
"""
WRITERS = {"acme_data": "acme_db", "acme_files": "acme_web"}


class Site:
    """A lab, and the deployer of the stack `acme`."""

    def __init__(self, cluster, directory, stack=STACK):
        self.cluster, self.directory, self.stack = cluster, directory, stack

    def add_deployer(self):
        self.cluster.swarmpy("swarm", "update", "--api-port", "2376")
        token = self.cluster.swarmpy("user", "create", "ci", "--role=deployer", "--stack=acme").stdout.strip()
        self.ci = Outsider(self.cluster, self.directory, token, "m1")

    def run(self, command, code=0):
        done = self.ci.swarmpy(*shlex.split(command.removeprefix("swarmpy ")), code=code)
        print(f"$ {command}\n{done.stdout}{done.stderr}")
        return done.stdout + done.stderr

    def file(self, image="busybox"):
        (path := self.directory / "compose.yaml").write_text(self.stack % image)
        return str(path)

    def deploy(self, image="busybox"):
        return self.run(f"stack deploy --detach=false -c {self.file(image)} acme")

    def shell(self, script, service="acme_db"):
        self.cluster.wait_running(service, 1)
        return self.cluster.swarmpy("exec", service, "sh", "-c", script).stdout.strip()

    def write(self, text, service="acme_db"):
        self.shell(f"echo {text} >/data/rows", service)

    def write_all(self, text):
        for service in WRITERS.values():
            self.write(text, service)

    def read(self, service="acme_db"):
        return self.shell("cat /data/rows || true", service)

    def snapshot(self):
        self.cluster.swarmpy("snapshot", "create", "--quiet", seconds=120, check=False)
        return self.cluster.swarmpy("snapshot", "ls", "--format={{.ID}}").stdout.split()[-1][:12]


def restores_in(text):
    return re.findall(r"swarmpy snapshot restore [^'`\n]*", text)


def test_a_deployer_gets_its_own_data_back_and_no_other(tmp_path):
    with new_lab("ways-back", workers=1) as cluster:
        site = Site(cluster, tmp_path)
        cluster.swarmpy("stack", "deploy", "--detach=false", "-c", site.file(), "acme_prod")
        site.write("secret", "acme_prod_db")
        cluster.swarmpy("stack", "rm", "--detach=false", "acme_prod")
        [theirs] = restores_in(
            cluster.swarmpy("volume", "rm", "--force", "acme_prod_data", seconds=120).stderr
        )
        site.add_deployer()
        for command in (theirs, "snapshot restore --as acme_copy acme_prod_data"):
            assert "Only an admin" in site.run(command, code=1)

        site.deploy()
        site.write("one")
        site.deploy("web:1")
        site.write("two")
        site.run("stack rollback --data --detach=false acme")
        assert site.read() == "one"
        listed = site.run("snapshot ls") + site.run("snapshot ls --volumes")
        assert re.search(r"acme before release 2 +complete +1 +[1-9]", listed)
        assert "acme_prod" not in listed

        site.run("stack rm --detach=false acme")
        site.run("volume rm --force acme_data")
        [way_back] = restores_in(site.deploy())
        site.write("new")
        latest = site.snapshot()
        site.write("newer")
        site.run("snapshot restore --overwrite acme_data")
        assert site.read() == "new"
        site.run(way_back)
        assert site.read() == "one"
        site.run(f"snapshot restore --overwrite --at {latest} acme_data")
        assert site.read() == "new"

        site.shell("chown 70:71 /data && chmod 700 /data")
        with tarfile.open(archive := tmp_path / "rows.tar", "w") as tar:
            tar.addfile(tarfile.TarInfo("imported"), io.BytesIO())
        [undo] = restores_in(site.run(f"volume import --stop --overwrite acme_data {archive}"))
        assert site.shell("stat -c '%u:%g %a' /data; ls /data").split() == ["70:71", "700", "imported"]
        site.run(undo)
        assert site.read() == "new"

        site.run(f"snapshot restore --at {latest} --as acme_old_data --node w1 acme_data")
        site.run(f"volume import --node m1 acme_old_data {archive}")
        [undo] = restores_in(site.run("volume move --overwrite --node m1 --to w1 acme_old_data"))
        site.run(undo)
        site.run(f"volume export --node w1 acme_old_data {tmp_path}/undone.tar")
        with tarfile.open(tmp_path / "undone.tar") as tar:
            assert tar.extractfile("./rows").read() == b"new\n"


async def shown_commands(cluster, expired):
    """Return the commands on the stack's page, and those on the page of volumes."""
    host = cluster.socket("m1", "SWARMPY_HOST")
    async with dashboard_process(host, "--read-only") as url, browser_page() as page:
        await page.goto(url)
        await go(page, "Stacks", "acme")
        history = region(page, "Snapshots")
        await expect(history).to_contain_text("Partial")
        await expect(history).not_to_contain_text(expired)
        of_stack = await page.locator("main tbody .command").all_inner_texts()
        await go(page, "Volumes")
        await expect(row(page, "Moved")).to_have_count(1)
        await expect(row(page, "Moved").locator(".command")).to_have_count(0)
        return of_stack, await page.locator("main .command").all_inner_texts()


@pytest.mark.browser
async def test_each_command_of_the_dashboard_gives_the_data_of_its_row(tmp_path):
    with new_lab("dashboard-ways", workers=1) as cluster:
        cluster.swarmpy("snapshot", "configure", "--schedule=none", "--keep=last=3", seconds=120)
        site = Site(cluster, tmp_path, TWO_VOLUMES)
        site.add_deployer()
        site.deploy()
        texts = {}
        for text in ("expired", "complete", "partial", "last"):
            if text == "last":
                site.write_all("released")
                [undo] = re.findall(r"--at (\w+)", site.deploy("web:1"))
                texts[undo] = "released"
            site.write_all(text)
            site.shell("touch /fail" if text == "partial" else "true", "acme_web")
            texts[site.snapshot()] = text
            site.shell("rm -f /fail", "acme_web")
        [home] = (task["Node"] for task in cluster.tasks("acme_db"))
        site.run(f"volume move --to {'m1' if home == 'w1' else 'w1'} acme_data")
        expired, _, partial, *_ = texts
        assert "did not store" in site.run(f"snapshot restore --overwrite --at {partial} acme_files", code=1)
        assert "not found" in site.run(f"snapshot restore --overwrite --at {expired} acme_files", code=1)

        of_stack, of_volumes = await shown_commands(cluster, expired)
        results = []
        for command in (*of_volumes, *of_stack):
            site.write_all("later")
            site.run(command)
            found = {name: site.read(service) for name, service in WRITERS.items()}
            results.append({name: text for name, text in found.items() if text != "later"})
            if named := re.search(r"--at (\w+)", command):
                volumes = WRITERS if "stack rollback" in command else command.split()[-1:]
                assert results[-1] == dict.fromkeys(volumes, texts[named[1]])
        assert results == [
            {"acme_data": "last"},
            {"acme_files": "last"},
            dict.fromkeys(WRITERS, "last"),
            dict.fromkeys(WRITERS, "released"),
            {"acme_data": "partial"},
            dict.fromkeys(WRITERS, "complete"),
            {},  # the code of release 1
        ]
