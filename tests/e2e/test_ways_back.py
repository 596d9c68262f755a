"""Each way back that a deployer is shown, over TLS and with default settings, gives the data that it names."""

import io
import re
import shlex
import tarfile

import pytest

from tests.e2e.outsider import Outsider
from tests.e2e.private_labs import new_lab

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


class Site:
    """A lab, and the deployer of the stack `acme`."""

    def __init__(self, cluster, directory):
        self.cluster, self.directory = cluster, directory

    def add_deployer(self):
        self.cluster.swarmpy("swarm", "update", "--api-port", "2376")
        token = self.cluster.swarmpy("user", "create", "ci", "--role=deployer", "--stack=acme").stdout.strip()
        self.ci = Outsider(self.cluster, self.directory, token, "m1")

    def run(self, command, code=0):
        done = self.ci.swarmpy(*shlex.split(command.removeprefix("swarmpy ")), code=code)
        print(f"$ {command}\n{done.stdout}{done.stderr}")
        return done.stdout + done.stderr

    def file(self, image="busybox"):
        (path := self.directory / "compose.yaml").write_text(STACK % image)
        return str(path)

    def deploy(self, image="busybox"):
        return self.run(f"stack deploy --detach=false -c {self.file(image)} acme")

    def shell(self, script, service="acme_db"):
        self.cluster.wait_running(service, 1)
        return self.cluster.swarmpy("exec", service, "sh", "-c", script).stdout.strip()

    def write(self, text, service="acme_db"):
        self.shell(f"echo {text} >/data/rows", service)

    def read(self):
        return self.shell("cat /data/rows || true")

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
        site.snapshot()
        choices = restores_in(site.run("snapshot restore --overwrite acme_data", code=1))
        assert choices[0] == way_back
        assert site.read() == "new"
        site.run(way_back)
        assert site.read() == "one"
        site.run(choices[1])
        assert site.read() == "new"

        site.shell("chown 70:71 /data && chmod 700 /data")
        with tarfile.open(archive := tmp_path / "rows.tar", "w") as tar:
            tar.addfile(tarfile.TarInfo("imported"), io.BytesIO())
        [undo] = restores_in(site.run(f"volume import --stop --overwrite acme_data {archive}"))
        assert site.shell("stat -c '%u:%g %a' /data; ls /data").split() == ["70:71", "700", "imported"]
        site.run(undo)
        assert site.read() == "new"
