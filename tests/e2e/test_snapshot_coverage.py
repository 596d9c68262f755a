"""What snapshots hold besides named volumes, and what idle volumes cost, on real Engines."""

import re
import shlex
import time
from pathlib import Path

import pytest

from swarmpy.lab import nodes
from tests import postgres
from tests.e2e.cluster import wait_until
from tests.e2e.private_labs import new_lab

pytestmark = [pytest.mark.lab, pytest.mark.restic, pytest.mark.full, pytest.mark.timeout(600)]

ON_W1 = ("--constraint", "node.hostname==w1", "--stop-grace-period", "1s")
VOLUMES = "/var/lib/docker/volumes"
IDLE = 8


def cpu_seconds(cluster):
    """Return the CPU time of the lab's daemons and of their ended children."""
    daemons = (nodes.find_program(cluster.lab, node, "daemon") for node in cluster.lab.members)
    lines = (Path(f"/proc/{process.pid}/stat").read_text() for process in daemons)
    return sum(int(ticks) for line in lines for ticks in line.rpartition(")")[2].split()[11:15]) / 100


def saved(cluster, template):
    listing = cluster.swarmpy("snapshot", "ls", "--volumes", "--format", "{{.ID}} " + template).stdout
    return dict(line.split(" ", 1) for line in listing.splitlines())


def start_services(cluster, host):
    (context := cluster.lab.folder / "image").mkdir()
    (context / "Dockerfile").write_text("FROM sleeper\nVOLUME /state\n")
    for image in ("registry:5000/state", "registry:5000/state:2"):
        cluster.engine("build", "-q", "-t", image, "--label", f"name={image}", str(context), node="m1")
        cluster.engine("push", "-q", image, node="m1")
    script = f"""
        mkdir -p {host}/db {host}/files/below && echo saved >{host}/single && ln -s /var/log {host}/link
        mount -t tmpfs tmpfs {host}/files/below && echo mounted >{host}/files/below/file
        echo saved >{host}/files/file
    """
    cluster.exec_on("w1", "sh", "-ec", script)
    binds = [f"--mount=type=bind,src={host}/{name},dst=/{name}" for name in ("files", "single", "link")]
    cluster.create("app", *ON_W1, *binds, image="registry:5000/state")
    data = f"--mount=type=bind,src={host}/db,dst={postgres.DATA}"
    cluster.create("db", *ON_W1, data, "-e", "POSTGRES_PASSWORD=secret", image=postgres.push(cluster))
    for name in ("app", "db"):
        cluster.wait_running(name, 1, seconds=90)


def test_binds_and_an_images_volume_are_restored_and_idle_volumes_are_not_read(tmp_path):
    def sql(statement, check=True):
        psql = ("psql", "-h", "localhost", "-U", "postgres", "-Atc", statement)
        return cluster.swarmpy("exec", "-e", "PGPASSWORD=secret", "db", *psql, check=check).stdout.strip()

    def shell(script):
        return cluster.swarmpy("exec", "app", "sh", "-c", script).stdout.split()

    def create():
        began, used = time.monotonic(), cpu_seconds(cluster)
        said = cluster.swarmpy("snapshot", "create", seconds=200).stdout
        print(said, f"{time.monotonic() - began:.1f} s, {cpu_seconds(cluster) - used:.1f} CPU s")

    host = tmp_path / "host"
    with new_lab("coverage", workers=1) as cluster:
        for number in range(IDLE):
            cluster.engine("volume", "create", f"idle{number}", node="w1")
        cluster.exec_on("w1", "sh", "-c", f"for data in {VOLUMES}/idle*/_data; do date >$data/file; done")
        quiet_at = time.monotonic() + 61
        start_services(cluster, host)
        cluster.swarmpy("snapshot", "configure", "--schedule", "none")
        wait_until(lambda: sql("select 1", check=False), 90, "PostgreSQL accepts queries")
        sql("create table rows as select generate_series(1, 1000) as n")
        shell("echo saved >/state/file")
        wait_until(
            lambda: (
                "pending"
                in [v for k, v in saved(cluster, "{{.Status}}").items() if len(k) == 64 and "/" not in k]
            ),
            90,
            "its data is known",
        )
        time.sleep(max(quiet_at - time.monotonic(), 0))
        create()
        statuses = saved(cluster, "{{.Status}}")
        assert statuses.pop(f"{host}/link") == "excluded (system folder)"
        assert set(statuses.values()) == {"ok"}
        (image_volume,) = filter(re.compile(r"[0-9a-f]{64}").fullmatch, statuses)

        sql("delete from rows")
        shell("for file in /state/file /files/file /files/new /single; do echo later >$file; done")
        listing = cluster.swarmpy("snapshot", "ls")
        at = re.findall(r"\d{4}-\S+Z", listing.stdout)[-1]
        advice = re.search(r"swarmpy (snapshot restore .*)", listing.stderr)[1].replace("ID", at)
        refused = cluster.swarmpy("snapshot", "restore", f"{host}/files", check=False)
        assert (refused.returncode, "use --overwrite" in refused.stderr) == (1, True), refused.stderr
        for name in (f"{host}/db", f"{host}/files", image_volume, f"{host}/single"):
            said = cluster.swarmpy(*shlex.split(advice.replace("VOLUME", name)), seconds=120).stderr
            print(said)
        wait_until(lambda: sql("select count(*) from rows", check=False) == "1000", 60, "the rows are back")
        assert shell("cat /state/file /files/file /single; ls /files") == [*["saved"] * 3, "below", "file"]
        assert cluster.exec_on("w1", "cat", f"{host}/files/below/file").stdout == "mounted\n"
        cluster.swarmpy("snapshot", "restore", "--as", "peek", f"{host}/files", seconds=120)
        assert not cluster.exec_on("w1", "ls", f"{VOLUMES}/peek/_data/below").stdout
        print(cluster.swarmpy("volume", "ls").stdout)

        cluster.swarmpy(*shlex.split(re.search(r"swarmpy (snapshot restore .*)", said)[1]), seconds=120)
        assert shell("cat /single; echo released >/files/file") == ["later"]
        cluster.swarmpy("service", "update", "--image", "registry:5000/state:2", "app", seconds=120)
        shell("echo broken >/files/file")
        rows = cluster.swarmpy("snapshot", "ls", "--format={{.ID}} {{.Type}}").stdout
        (before_release,) = re.findall(r"(\w+) .* before release", rows)
        cluster.swarmpy(*shlex.split(advice.replace(at, before_release))[:-1], f"{host}/files", seconds=120)
        assert shell("cat /files/file") == ["released"]

        for command in (("service", "rm", "app", "db"), ("volume", "rm", "--force", "peek", "idle0")):
            cluster.swarmpy(*command, seconds=120)
        create()
        before = saved(cluster, "{{.ResticID}}")
        create()
        assert saved(cluster, "{{.ResticID}}").items() >= {one for one in before.items() if "idle" in one[0]}
        assert "are kept" in cluster.swarmpy("snapshot", "rm", "idle1", check=False).stderr
        cluster.swarmpy("snapshot", "rm", "idle0", seconds=120)
        gone = cluster.swarmpy("snapshot", "restore", "--at", at, "idle0", check=False)
        assert ("has no volume idle0" in gone.stderr, "idle0" in saved(cluster, "")) == (True, False)
        assert "/binds/" not in cluster.exec_on("w1", "cat", "/proc/mounts").stdout
