"""With no setting, PostgreSQL's data survives four kinds of loss, and snapshots give way on a disk that fills."""

import re
import shlex

import pytest

from tests import postgres
from tests.e2e.cluster import wait_until
from tests.e2e.database import Database
from tests.e2e.images import log
from tests.e2e.private_labs import new_lab
from tests.e2e.small_disks import move_to_small_disk

pytestmark = [pytest.mark.lab, pytest.mark.restic, pytest.mark.full, pytest.mark.timeout(600)]

MIGRATION = f"""
services:
  migrate:
    image: {postgres.IMAGE}
    environment: {{PGPASSWORD: secret}}
    command: [psql, -h, db, -U, postgres, -c, alter table people drop column name]
    deploy: {{mode: replicated-job}}
"""
GROWTH = """
for n in $(seq $1); do
    head -c 1048576 /dev/urandom >/data/$n && head -c 1048576 /dev/urandom >/data/0 || echo $n >>/dev/shm/failed
    sleep 0.25
done
touch /dev/shm/failed /dev/shm/done
"""


def follow_advice(cluster, text):
    """Run the command that `text` recommends, and return its output."""
    found = re.search(r"swarmpy ((?:snapshot restore|stack rollback --data) [^'`\n]*)", text)
    assert found, text
    done = cluster.swarmpy(*shlex.split(found[1]), seconds=120)
    print(done.stdout, done.stderr)
    return done.stdout + done.stderr


@pytest.mark.postgres
def test_four_losses_are_undone_by_the_printed_commands(tmp_path):
    def sql(statement):
        psql = ("psql", "-h", "localhost", "-U", "postgres", "-Atc", statement)
        results = []

        def answers():
            results.append(cluster.swarmpy("exec", "app_db", *psql, check=False))
            return not results[-1].returncode

        wait_until(answers, 60, statement)
        return set(results[-1].stdout.split())

    def scheduled():
        rows = cluster.swarmpy("snapshot", "ls", "--format={{.Type}} {{.Status}} {{.ID}}").stdout
        return re.findall(r"^snapshot complete (\S+)", rows, re.MULTILINE)

    def waits():
        return cluster.swarmpy("explain", "app_db", check=False).stdout

    with new_lab("losses", workers=2) as cluster:
        cluster.swarmpy("node", "update", "--availability=pause", "m1")
        database = Database(cluster, tmp_path)
        database.deploy()
        sql("create table people as select 'ada' as name, 1 as id")
        client = database.start_client()
        try:
            database.check()
            files = "-c", str(tmp_path / "compose.yaml"), "-c", "-"
            release = cluster.swarmpy(
                "stack", "deploy", "--detach=false", *files, "app", stdin=MIGRATION, seconds=120
            )
            print(release.stdout, release.stderr)
            assert sql("select * from people") == {"1"}
            undone = follow_advice(cluster, release.stdout + release.stderr)
        finally:
            (tmp_path / "stop").touch()
            client.wait(60)
        assert sql("select name from people") == {"ada"}
        rows = sql("select n from rows")
        assert database.acknowledged() - rows, "the writes since the migration went with it"
        redone = follow_advice(cluster, undone)
        assert database.acknowledged() <= rows | sql("select n from rows")
        follow_advice(cluster, redone)

        sql("insert into people values ('bob', 2)")
        earlier = scheduled()
        if earlier:  # a slow machine, or the full hour
            cluster.swarmpy("snapshot", "create", seconds=120)
        wait_until(lambda: len(scheduled()) > len(earlier), 180, "a snapshot that nobody asked for")
        sql("delete from people")
        advice = cluster.swarmpy("snapshot", "ls").stderr
        follow_advice(cluster, advice.replace("ID", scheduled()[-1]).replace("VOLUME", "app_data"))
        assert sql("select name from people") == {"ada", "bob"}
        for command in (("status",), ("volume", "ls"), ("snapshot", "ls"), ("doctor", "--cluster")):
            print(cluster.swarmpy(*command, check=False).stdout)

        sql("insert into people values ('eve', 3)")
        cluster.swarmpy("stack", "rm", "--detach=false", "app", seconds=120)
        follow_advice(cluster, cluster.swarmpy("volume", "rm", "--force", "app_data", seconds=120).stderr)
        database.deploy()
        assert sql("select name from people") == {"ada", "bob", "eve"}

        cluster.kill(cluster.tasks("app_db")[0]["Node"], "node")
        wait_until(lambda: "snapshot restore" in waits(), 60, "the task waits for its volume")
        follow_advice(cluster, waits())
        assert sql("select name from people") == {"ada", "bob", "eve"}


def test_snapshots_fail_no_write_on_a_disk_that_fills():
    def shell(script):
        return cluster.engine("exec", container, "sh", "-c", script, node="m1").stdout.strip()

    def create():
        done = cluster.swarmpy("snapshot", "create", "-q", check=False, seconds=120)
        print(shell("df -m /data | tail -n 1"), done.stderr[-200:].strip().rpartition("\n")[2])
        return done.returncode == 0

    with new_lab("filling", workers=0) as cluster:
        move_to_small_disk(cluster, "m1", 700)
        cluster.exec_on("m1", "fallocate", "--length=300M", "/run/small/other")
        cluster.create("db", "--mount=src=data,dst=/data", "--stop-signal=KILL")
        cluster.wait_running("db", 1, seconds=90)
        (container,) = cluster.container_ids("db", "m1")
        room = int(shell("df -m /data | tail -n 1").split()[3]) - 10  # for the Raft log and the manifests
        cluster.engine("exec", "-d", container, "sh", "-c", GROWTH, "sh", str(room), node="m1")
        try:
            outcomes = []
            while "done" not in shell("ls /dev/shm"):
                outcomes.append(create())
            assert shell("cat /dev/shm/failed") == ""
            assert outcomes[0]
            assert not outcomes[-1]
            status = cluster.swarmpy("status", check=False).stdout
            assert "data: No recent snapshot" in status or "failed snapshot" in status
            shell("rm /data/*[0-8]")
            wait_until(create, 60, "snapshots recover")
            print(cluster.swarmpy("status", check=False).stdout, cluster.swarmpy("volume", "ls").stdout)
        finally:
            print(*(line for line in log(cluster, "m1").splitlines() if "snapshot" in line), sep="\n")
