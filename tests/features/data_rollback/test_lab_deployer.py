"""On real Engines, each way back that a deployer is shown over TLS returns the data that it names."""

import json
import re
import shlex
import subprocess
import time

import pytest

from tests.e2e.cluster import WEB_1, wait_until
from tests.e2e.outsider import Outsider
from tests.e2e.private_labs import new_lab

pytestmark = [pytest.mark.lab, pytest.mark.restic, pytest.mark.full, pytest.mark.timeout(900)]

UNDO = re.compile(r"swarmpy (stack rollback --data --at \w+ \w+)")
RESTORE = re.compile(r"swarmpy (snapshot restore --overwrite --at \w+ --from w1 \w+)")
PLACE = {"placement": {"constraints": ["node.hostname==w1"]}, "update_config": {"monitor": "1ms"}}
JOB = {"placement": PLACE["placement"], "mode": "replicated-job", "restart_policy": {"condition": "none"}}


@pytest.fixture(scope="module")
def pair():
    with new_lab("ways-back", workers=1) as cluster:
        cluster.swarmpy("swarm", "update", "--api-port", "2376")
        yield cluster


class Project:
    """A stack whose job appends a line to the file `log` in each of its mounts."""

    def __init__(self, cluster, name, root, mounts):
        self.name = name
        self.cluster = cluster
        self.folder = root / "project"
        self.bound = root / "srv"
        self.mounts = mounts
        self.others = {}
        folders = self.folder / "html", self.folder / "logs", root / "media"
        for path in (*folders, self.bound):
            path.mkdir(parents=True)
        token = cluster.swarmpy("user", "create", name, "--role=deployer", f"--stack={name}").stdout.strip()
        binds = (f"bind={path}" for path in (self.folder, *folders))
        cluster.swarmpy("grant", "add", name, *binds, "volume-driver=local")
        self.user = Outsider(cluster, root, token, "m1")

    def run(self, command, code=0):
        done = self.user.swarmpy(*shlex.split(command), code=code)
        print(f"$ swarmpy {command}\n{done.stdout}{done.stderr}", flush=True)
        return " ".join(f"{done.stdout}{done.stderr}".split())

    def deploy(self, migration="", *, code=0, **variables):
        common = {"image": WEB_1, "stop_signal": "SIGKILL", "volumes": self.mounts}
        services = {"app": common | {"command": ["sleep", "9999"], "deploy": PLACE, "environment": variables}}
        if migration:
            logs = " ".join(f"{mount.partition(':')[2]}/log" for mount in self.mounts)
            script = f"echo {migration} | tee -a {logs}; exit {code}"
            services["migrate"] = common | {"command": ["sh", "-c", script], "deploy": JOB}
        options = {"type": "none", "o": "bind", "device": str(self.bound)}
        file = self.folder / "compose.yaml"
        volumes = {"uploads": {}, "db": {"driver_opts": options}}
        file.write_text(json.dumps({"services": services | self.others, "volumes": volumes}))
        return self.run(f"stack deploy -c {file} {self.name}", code)

    def lines(self, target):
        wait_until(lambda: self.cluster.container_ids(f"{self.name}_app", "w1"), 60, "the app runs")
        (container,) = self.cluster.container_ids(f"{self.name}_app", "w1")
        command = "exec", container, "cat", f"{target}/log"
        return self.cluster.engine(*command, node="w1", check=False).stdout.split()


def test_failed_releases_are_undone_in_all_volumes_and_folders_but_scratch(pair, tmp_path):
    folders = ["./html:/html", f"{tmp_path}/media:/media", "./logs:/var/log/app"]
    shop = Project(pair, "shop", tmp_path, [*folders, "uploads:/uploads", "db:/db"])
    targets = "/html", "/media", "/uploads", "/db"
    (shop.folder / "html/index.php").touch()
    shop.deploy("good")
    [command] = set(UNDO.findall(shop.deploy("bad", code=1)))
    assert set(UNDO.findall(shop.deploy("worse", code=1))) == {command}
    wait_until(lambda: "Release 3 failed" in shop.run("status", 1), 60, "the failure is reported")
    assert set(UNDO.findall(shop.run("status", 1))) == {command}

    output = shop.run("stack rollback --data shop")
    assert [shop.lines(target) for target in targets] == [["good"]] * 4
    assert (shop.bound / "log").read_text() == "good\n"
    assert shop.lines("/var/log/app") == ["good", "bad", "worse"]

    shop.run(UNDO.search(output)[1])
    assert [shop.lines(target) for target in targets] == [["good", "bad", "worse"]] * 4


def test_beside_the_projects_checkout_data_goes_back_only_by_name(pair, tmp_path):
    blog = Project(pair, "blog", tmp_path, [".:/app", "uploads:/uploads"])
    blog.deploy()
    output = blog.deploy("bad")
    assert "holds the project's own checkout" in output
    assert not UNDO.search(output)
    assert "add the names" in blog.run("stack rollback --data blog", 1)
    assert [blog.lines(target) for target in ("/app", "/uploads")] == [["bad"], ["bad"]]

    blog.deploy("bad", DEBUG="1")
    assert "Nothing was changed" in blog.run("stack rollback --data blog blog_uploads", 1)
    blog.run("stack rollback --data --to 1 blog blog_uploads")
    assert [blog.lines(target) for target in ("/app", "/uploads")] == [["bad"], []]


def test_the_folder_of_a_service_that_was_never_healthy_is_stored_and_goes_back(pair, tmp_path):
    sick = Project(pair, "sick", tmp_path, [])
    app = {"image": WEB_1, "stop_signal": "SIGKILL", "command": ["sleep", "9999"], "deploy": PLACE}
    app |= {"volumes": ["./html:/data", "./logs:/var/log/app"]}
    app |= {"healthcheck": {"test": "false", "start_period": "1h"}}
    (sick.folder / "compose.yaml").write_text(json.dumps({"services": {"app": app}}))
    sick.run(f"stack deploy --detach -c {sick.folder}/compose.yaml sick")
    wait_until(lambda: "Starting" in pair.swarmpy("service", "ps", "sick_app").stdout, 60, "it is starting")
    (sick.folder / "html/log").write_text("saved\n")
    output = sick.run("snapshot create --stack sick")
    assert re.search(r"/html w1 \S+ stored.*/logs w1 - excluded \(scratch\).* complete: 1 volume", output)

    (sick.folder / "html/log").write_text("damaged\n")
    command = f"stack rollback --detach --data --at {re.search(r'Snapshot (\w+) is', output)[1]} sick"
    (sick.folder / "html/.git").mkdir()
    (sick.folder / "html/.git/HEAD").write_text("ref: refs/heads/main\n")
    assert "holds the project's own checkout" in sick.run(command, 1)
    sick.run(f"{command} {sick.folder}/html")
    wait_until(lambda: (sick.folder / "html/log").read_text() == "saved\n", 60, "the folder is back")


def test_an_interrupted_restore_of_a_bound_volume_is_finished_and_the_migration_runs_again(pair, tmp_path):
    wiki = Project(pair, "wiki", tmp_path, ["db:/db"])
    wiki.deploy()
    for number in range(1000):
        (wiki.bound / f"row{number}").write_text("early")
    snapshot = wiki.run("snapshot create --stack wiki --quiet").split()[0]
    wiki.deploy("migrated")
    for path in wiki.bound.glob("row*"):
        path.write_text("late")

    command = wiki.user.command("snapshot", "restore", "--overwrite", "--at", snapshot, "wiki_db")
    output = ""
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as restore:
        for line in restore.stderr:
            output += line
            if RESTORE.search(line):
                pair.kill("w1", "daemon")
    print(output)
    pair.start("w1", "daemon")
    assert restore.returncode == 0 or "its data is being replaced" in output
    wait_until(lambda: "wiki_db" not in wiki.run("snapshot restore --list"), 90, "the restore is finished")
    assert {path.read_text() for path in wiki.bound.iterdir()} == {"early"}

    assert "runs again" in wiki.deploy("migrated")
    assert wiki.lines("/db") == ["migrated"]
    (way_back,) = RESTORE.findall(output)
    wiki.run(way_back)
    assert {path.read_text() for path in wiki.bound.glob("row*")} == {"late"}


def test_a_lost_nodes_bound_volume_returns_in_the_same_folder_of_another_node(tmp_path):
    options = "volume-opt=type=none,volume-opt=o=bind,volume-opt=device=/run/db"
    with new_lab("lost-folder", workers=1) as cluster:
        cluster.exec_on("w1", "sh", "-c", "mkdir /run/db && echo rows >/run/db/table")
        cluster.swarmpy("node", "update", "--availability", "pause", "m1")
        cluster.create("db", "--mount", f"src=db,dst=/db,{options}")
        cluster.wait_running("db", 1, seconds=90)
        cluster.swarmpy("node", "update", "--availability", "active", "m1")
        cluster.swarmpy("snapshot", "create", seconds=120)
        cluster.kill("w1", "daemon")
        cluster.kill("w1", "engine")
        wait_until(lambda: cluster.nodes()["w1"]["Status"] == "Down", 60, "w1 is down")
        print(cluster.swarmpy("snapshot", "restore", "--from", "w1", "db", seconds=120).stderr)
        assert cluster.exec_on("m1", "cat", "/run/db/table").stdout == "rows\n"
        assert cluster.swarmpy("exec", "db", "cat", "/db/table").stdout == "rows\n"


def test_a_snapshot_skips_the_stack_while_its_rollback_is_stalled(pair, tmp_path):
    mail = Project(pair, "mail", tmp_path, ["db:/db"])
    pair.swarmpy("grant", "add", "mail", "managers")
    on_manager = PLACE | {"placement": {"constraints": ["node.hostname==m1"]}}
    files = {"image": WEB_1, "stop_signal": "SIGKILL", "volumes": ["uploads:/uploads"], "deploy": on_manager}
    mail.others["files"] = files | {"command": ["sh", "-c", "touch /uploads/one; exec sleep 9999"]}
    mail.deploy()
    rows = [mail.bound / f"row{number}" for number in range(3000)]
    for path in rows:
        path.write_text("early")
    mail.deploy("migrated")
    for path in rows:
        path.write_text("late")

    command = mail.user.command("stack", "rollback", "--data", "--to", "1", "mail")
    with subprocess.Popen(command) as rollback:
        while rollback.poll() is None and not is_any_early(rows[::100]):
            time.sleep(0.01)
        pair.kill("w1", "daemon")
        taken = pair.swarmpy("snapshot", "create", "--stack", "mail", check=False, seconds=120)
        pair.start("w1", "daemon")
    assert re.search("mail_uploads.*a rollback is replacing", taken.stdout + taken.stderr)
    assert {path.read_text() for path in rows} == {"early"}


def is_any_early(paths):
    try:
        return any(path.read_text() == "early" for path in paths)
    except FileNotFoundError:  # it is being replaced
        return True
