"""On real Engines, a job never runs on data without a copy, and the copy is a way back until it is stored."""

import json
import re
import shlex
import signal
import sys
import time

import pytest

from swarmpy.lab import lab as labs
from swarmpy.lab import nodes
from tests.e2e.cluster import WEB_1, wait_until
from tests.e2e.images import log
from tests.e2e.private_labs import new_lab

pytestmark = [pytest.mark.lab, pytest.mark.restic, pytest.mark.full, pytest.mark.timeout(600)]

SMALL_DISK = """
truncate -s 1000M /var/tmp/$1 && mkfs.ext4 -q -m 0 /var/tmp/$1
mkdir /run/small && mount -o loop /var/tmp/$1 /run/small && rm /var/tmp/$1
mkdir /run/small/docker && cp -a /var/lib/swarmpy /run/small/swarmpy
for name in docker swarmpy; do mount --bind /run/small/$name /var/lib/$name; done
"""
LARGE_VOLUME = """
import os, sys
os.chdir(sys.argv[1])
for folder in range(400):
    os.mkdir(str(folder))
    for name in range(1000):
        os.mknod(f"{folder}/{name}")
with open("log", "wb") as log:
    log.writelines([os.urandom(1 << 20)] * 2000)
"""
WRITER = "test -e /data/schema || echo 1 >/data/schema; while :; do date >/data/tick; sleep 0.2; done"


class Shop:
    """A service that keeps writing to its volume, and a job that raises the schema in it."""

    def __init__(self, cluster, directory, node):
        self.cluster = cluster
        self.file = directory / "stack.yml"
        self.node = node
        self.deploy()

    def run(self, *args, status=0, via="m1"):
        result = self.cluster.swarmpy(*args, check=False, seconds=150, node=via)
        print("$ swarmpy", *args, f"\n{result.stdout}{result.stderr}", flush=True)
        assert status in (None, result.returncode)
        return result.stdout + result.stderr

    def deploy(self, schema=0, *flags, status=0, via="m1"):
        place = {"placement": {"constraints": [f"node.hostname=={self.node}"]}}
        common = {"image": WEB_1, "stop_signal": "SIGKILL", "volumes": ["data:/data"]}
        services = {"db": common | {"command": ["sh", "-c", WRITER], "deploy": place}}
        if schema:
            command = ["sh", "-c", f"echo {schema} >/data/schema"]
            services["migrate"] = common | {"command": command, "deploy": place | {"mode": "replicated-job"}}
        self.file.write_text(json.dumps({"services": services, "volumes": {"data": {}}}))
        return self.run("stack", "deploy", *flags, "-c", str(self.file), "shop", status=status, via=via)

    def shell(self, script):
        command = "run", "--rm", "--network=none", "-v", "shop_data:/data", "busybox", "sh", "-ec", script
        return self.cluster.engine(*command, node=self.node, seconds=200).stdout.strip()

    def fill(self, name, mebibytes):
        self.shell(f"dd if=/dev/urandom of=/data/{name} bs=1M count={mebibytes}")

    def undo(self, output, *flags, status=0, via="m1"):
        command = re.search(r"swarmpy (stack rollback --data --at \w+ shop)", output)[1]
        return self.run(*shlex.split(command), *flags, status=status, via=via)

    def wait_until_stored(self, via="m1"):
        def is_stored():
            rows = self.cluster.swarmpy("snapshot", "ls", "--format={{.Status}}", node=via, check=False)
            return set(rows.stdout.split()) == {"complete"}

        wait_until(is_stored, 120, "every snapshot is stored")


def shrink_disk(cluster, name):
    lab, member = cluster.lab, cluster.lab.node(name)
    cluster.kill(name, "daemon")
    nodes.signal_program(lab, member, "engine", signal.SIGTERM)
    wait_until(lambda: nodes.find_program(lab, member, "engine") is None, 30, "the Engine stops")
    cluster.exec_on(name, "sh", "-ec", SMALL_DISK, "sh", lab.name)
    cluster.start_all()
    wait_until(cluster._is_healthy, 45, f"{name} runs on a small disk")


def test_data_that_fills_half_of_a_disk_is_stored_on_another_node_or_waived(tmp_path):
    with new_lab("direct", workers=1) as cluster:
        shrink_disk(cluster, "w1")
        shop = Shop(cluster, tmp_path, "w1")
        shop.shell("head -c 520m /dev/zero | tr '\\0' x >/data/uploads")
        before = shop.shell("md5sum /data/uploads")
        output = shop.deploy(2)
        assert "room for a second copy" in output
        assert re.search(r"volumes copied: volumes=shop_data frozen=[0-9.]*[1-9]", log(cluster, "w1"))
        assert shop.shell("rm /data/uploads; cat /data/schema") == "2"
        shop.undo(output)
        assert (shop.shell("cat /data/schema"), shop.shell("md5sum /data/uploads")) == ("1", before)

        cluster.kill("w1", "daemon")
        cure = re.search(r"swarmpy (set shop optional-snapshot)", shop.deploy(3, status=1))[1]
        shop.run(*cure.split())
        assert "no snapshot was taken of shop_data" in shop.deploy(3, "--detach")


def test_data_that_fills_much_of_a_single_disk_has_its_local_copy_as_the_way_back(tmp_path):
    with new_lab("small", workers=0) as cluster:
        shrink_disk(cluster, "m1")
        shop = Shop(cluster, tmp_path, "m1")
        shop.fill("rows", 290)
        shop.fill("more", 250)
        assert "swarmpy set shop optional-snapshot" in shop.deploy(2, status=1)
        assert shop.shell("rm /data/more; cat /data/schema") == "1"

        before = shop.shell("md5sum /data/rows")
        output = shop.deploy(2)
        assert shop.shell("echo lost | dd of=/data/rows conv=notrunc; cat /data/schema") == "2"

        def is_tidy():
            sizes = cluster.exec_on("m1", "du", "-sm", "/var/lib/swarmpy/snapshots", check=False)
            return (
                "snapshot ended" in log(cluster, "m1").rpartition("volumes copied")[2]
                and int(sizes.stdout.split()[0]) < 50
            )

        wait_until(is_tidy, 120, "the upload that does not fit has been removed")
        cluster.kill("m1", "daemon")
        cluster.start("m1", "daemon")
        wait_until(cluster._is_healthy, 45, "the daemon is back")
        assert "--no-snapshot" in shop.undo(output, status=1)
        shop.undo(output, "--no-snapshot")
        assert (shop.shell("cat /data/schema"), shop.shell("md5sum /data/rows")) == ("1", before)


def test_an_upload_outlasts_a_partition_and_a_leader_and_a_rollback_outlasts_the_holders(tmp_path):
    with new_lab("uploads", managers=3, workers=1) as cluster:
        shop = Shop(cluster, tmp_path, "w1")
        shop.fill("rows", 200)
        output = shop.deploy(2, "--detach")
        with cluster.cut_off("w1"):
            time.sleep(8)
        leader = cluster.leader()
        via = "m2" if leader == "m1" else "m1"
        cluster.kill(leader, "daemon")
        time.sleep(5)
        cluster.start(leader, "daemon")
        wait_until(lambda: shop.shell("cat /data/schema") == "2", 90, "the job has run")
        shop.wait_until_stored(via)
        shop.undo(output, via=via)
        assert shop.shell("cat /data/schema") == "1"

        cluster.kill("w1", "daemon")
        assert "swarmpy set shop optional-snapshot" in shop.deploy(3, status=1)
        assert shop.shell("cat /data/schema") == "1"


def test_the_local_copy_is_the_way_back_while_both_holders_are_down(tmp_path):
    with new_lab("holders", workers=2) as cluster:
        shop = Shop(cluster, tmp_path, "m1")
        shop.run("snapshot", "create")
        for name in ("w1", "w2"):
            cluster.kill(name, "node")
        output = shop.deploy(2)
        assert shop.shell("cat /data/schema") == "2"
        output = shop.undo(output)
        assert shop.shell("cat /data/schema") == "1"
        shop.undo(output)  # the node has kept the replaced data
        assert shop.shell("cat /data/schema") == "2"


def test_many_small_files_and_an_uncached_log_get_their_snapshots(tmp_path):
    with new_lab("large", workers=0) as cluster:
        shop = Shop(cluster, tmp_path, "m1")
        data = "/var/lib/docker/volumes/shop_data/_data"
        command = [sys.executable, "-c", LARGE_VOLUME, data]
        assert labs.run_on_node(cluster.lab, "m1", command, timeout=200).returncode == 0
        append = "while :; do echo row >>/data/log; dd if=/data/log iflag=nocache count=0; sleep 0.2; done"
        cluster.exec_on("m1", "sh", "-c", f"({append.replace('/data', data)}) >/dev/null 2>&1 &")
        cluster.swarmpy("snapshot", "create", seconds=400)
        shop.deploy(2)
        assert shop.shell("cat /data/schema") == "2"
        print(*re.findall("volumes copied.*", log(cluster, "m1")), sep="\n")
