"""No second server starts on a database's files: beside a plain container, or beside one that is cut off."""

import json
import re
import shlex

import pytest

from swarmpy.lab import lab as labs
from tests import postgres
from tests.e2e.cluster import wait_until
from tests.e2e.deployer import Deployer, is_on
from tests.e2e.private_labs import new_lab

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.postgres, pytest.mark.timeout(900)]

QUICK = {"update_config": {"monitor": "1s"}}
DB = {"image": postgres.IMAGE, "environment": {"POSTGRES_PASSWORD": "secret"}, "deploy": QUICK}


@pytest.fixture(scope="module")
def lab():
    with new_lab("second-writers", workers=1) as cluster:
        postgres.push(cluster)
        yield cluster


def advice(text, start):
    """Return the words of the command that a message prints."""
    return shlex.split(re.findall(rf"'({start}[^']*)'", " ".join(text.split()))[0])


def answers(cluster, target, query, **where):
    """Return what a service, or with `node` a container, answers. It is empty during the initialization."""
    run = cluster.engine if where else cluster.swarmpy
    psql = ("psql", "postgresql://postgres:secret@127.0.0.1", "-Atc", query)
    return run("exec", target, *psql, check=False, **where).stdout


def test_a_plain_container_keeps_its_volume_to_itself(lab, tmp_path):
    user = Deployer(lab, tmp_path, "shop")
    mount = f"shop_data:{postgres.DATA}"
    server = ("-d", "--restart=always", "-e", "POSTGRES_PASSWORD=secret", "-v", mount, postgres.IMAGE)
    lab.engine("run", "--name=old", *server, node="w1", seconds=120)
    create = "create table if not exists orders as select 42"
    wait_until(lambda: answers(lab, "old", create, node="w1"), 90, "the old server")

    (user.folder / "Dockerfile").write_text("FROM scratch\nRUN never-built\n")
    db = DB | {"volumes": [f"data:{postgres.DATA}"]}
    refusal = user.deploy({"db": db, "web": {"build": "."}}, {"data": None}, code=1)
    assert "container old on node w1" in refusal
    assert "never-built" not in refusal
    swarm = lab.docker("service", "create", "-d", "--mount=src=shop_data,dst=/d", postgres.IMAGE, check=False)
    assert "container old on node w1" in swarm.stderr

    words = advice(refusal, "docker update")
    for command in (words[1 : words.index("&&")], words[words.index("&&") + 2 :]):
        lab.engine(*command, node="w1")
    user.deploy({"db": db}, {"data": None})
    wait_until(lambda: answers(lab, "shop_db", "table orders") == "42\n", 60, "the row")

    lab.engine("run", "-d", "--name=later", "--init", "-v", mount, postgres.IMAGE, "sleep", "999", node="w1")
    wait_until(lambda: "container later" in lab.swarmpy("status", check=False).stdout, 30, "the problem")
    [before] = user.task_ids("db")
    user.run("service", "restart", "shop_db")
    wait_until(lambda: user.task_ids("db") - {before}, 60, "the restart")
    user.run(*advice(lab.swarmpy("status", check=False).stdout, "swarmpy set")[1:])
    wait_until(lambda: "container later" not in lab.swarmpy("status", check=False).stdout, 30, "its end")
    lab.engine("rm", "-f", "later", node="w1")
    user.run("stack", "rm", "shop")


def test_a_database_on_network_storage_waits_until_its_node_is_off(lab, tmp_path):
    """The lab's nodes share the folder. The option `addr` has no effect, but marks it as a server's."""
    (share := tmp_path / "share").mkdir()
    options = {"type": "none", "o": "bind,addr=127.0.0.1", "device": str(share)}
    file = tmp_path / "compose.yaml"
    services = {"db": DB | {"volumes": [f"data:{postgres.DATA}"]}}
    file.write_text(json.dumps({"services": services, "volumes": {"data": {"driver_opts": options}}}))
    lab.swarmpy("node", "update", "--availability=pause", "m1")
    lab.swarmpy("stack", "deploy", "--detach=false", "-c", str(file), "nas", seconds=120)
    lab.swarmpy("node", "update", "--availability=active", "m1")
    wait_until(lambda: answers(lab, "nas_db", "create table orders as select 42"), 90, "the server")

    labs.partition(lab.lab, ["w1"], [], one_way=False)
    wait_until(lambda: "only cut off" in lab.swarmpy("status", check=False).stdout, 60, "the wait")
    status = lab.swarmpy("status", check=False).stdout
    assert not lab.container_ids("nas_db", "m1")
    [old] = lab.container_ids("nas_db", "w1")
    assert answers(lab, old, "table orders", node="w1") == "42\n", "no node stops a task that is cut off"

    lab.engine("kill", old, node="w1")
    lab.swarmpy(*advice(status, "swarmpy set nas_db node-off")[1:])
    assert is_on(lab, "nas_db", "m1")
    wait_until(lambda: answers(lab, "nas_db", "table orders") == "42\n", 60, "the row")
    labs.heal(lab.lab)
    lab.swarmpy("stack", "rm", "nas")
    wait_until(lambda: lab.nodes()["w1"]["Status"] == "Ready", 60, "the node's return")
