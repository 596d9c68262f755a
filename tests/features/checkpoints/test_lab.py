"""On a real Engine, a failed migration undoes itself unless something has reached the new version."""

import json
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.cluster import WEB_1, WEB_2, Cluster, wait_until
from tests.e2e.private_labs import new_lab

pytestmark = [pytest.mark.lab, pytest.mark.restic, pytest.mark.full, pytest.mark.timeout(600)]

STACK, WEB, SIDE, VOLUME = "forge", "forge_web", "forge_side", "forge_data"
GOOD = "test -e /data/v3 && exit 1; echo served >/data/index.html; exec httpd -f -h /data"
EXITS = "touch /data/v3; exit 1"
NEVER_READY = "touch /data/v3; exec httpd -f -p 81 -h /data"


class Forge:
    """A stack whose routed service refuses data that a later version has touched."""

    def __init__(self, cluster: Cluster, directory: Path) -> None:
        self.cluster = cluster
        self.file = directory / "stack.yml"

    def run(self, *args: str, status: int = 0) -> str:
        result = self.cluster.swarmpy(*args, check=False, seconds=240)  # an idle migration gets 120
        print("$ swarmpy", *args, f"\n{result.stdout}{result.stderr}", flush=True)
        assert result.returncode == status
        return result.stdout + result.stderr

    def deploy(self, script: str, *flags: str, status: int = 0, **settings: object) -> str:
        deploy = {"placement": {"constraints": ["node.hostname==m1"]}, "update_config": {"monitor": "1s"}}
        common = {"image": WEB_1, "stop_signal": "SIGKILL", "deploy": deploy}
        web = common | {
            "image": WEB_1 if script == GOOD else WEB_2,
            "command": ["sh", "-c", script],
            "x-routes": ["forge.test,port=80,tls=off"],
            "ports": [{"target": 81, "published": 8181, "mode": "host"}] if script == NEVER_READY else [],
            "volumes": ["data:/data"],
        }
        side = common | {"command": ["sh", "-c", "while :; do wget -q -T 1 -O- web; sleep 0.5; done"]}
        services = {"web": web | settings, "side": side}
        self.file.write_text(json.dumps({"services": services, "volumes": {"data": {}}}))
        return self.run("stack", "deploy", *flags, "-c", str(self.file), STACK, status=status)

    def engine(self, *args: str) -> str:
        return self.cluster.engine(*args, node="m1").stdout

    def files(self, volume: str = VOLUME, mode: str = "ro") -> set[str]:
        return set(
            self.engine("run", "--rm", "-v", f"{volume}:/data:{mode}", "busybox", "ls", "/data").split()
        )

    def update_state(self) -> str:
        return self.run("service", "inspect", "--format", "{{.UpdateStatus.State}}", WEB).strip()

    def assert_restored(self, output: str = "") -> None:
        """Check the site, and that the snapshot which `output` or `explain` names has the replaced data."""
        page = self.cluster.exec_on("m1", "curl", "-s", "-H", "Host: forge.test", "http://127.0.0.1/")
        assert page.stdout == "served\n"
        [key] = re.findall(r"(?:is in snapshot|--at) (\w+)", output or self.run("explain", WEB))
        self.run("snapshot", "restore", "--at", key, "--as", "replaced", "--node", "m1", VOLUME)
        assert "v3" in self.files("replaced")
        self.run("volume", "rm", "--force", "--no-snapshot", "replaced")
        assert "-failed-" not in self.engine("volume", "ls")

    def start_unready_version(self) -> str:
        """Return the name of a container that has migrated the data, and listens on another port."""
        self.deploy(NEVER_READY, "--detach")
        listing = ("ps", "--filter", "publish=8181", "--format", "{{.Names}}")
        wait_until(lambda: self.engine(*listing), 60, "the new version runs")
        wait_until(lambda: self.cluster.tasks(WEB, state="Starting"), 30, "the leader knows its container")
        return self.engine(*listing).strip()


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with new_lab("checkpoints", workers=0) as made:
        yield made


@pytest.fixture
def forge(cluster: Cluster, tmp_path: Path) -> Iterator[Forge]:
    made = Forge(cluster, tmp_path)
    made.deploy(GOOD)
    yield made
    cluster.clean_up()
    removal = ("volume", "rm", "--force", "--no-snapshot", VOLUME)
    wait_until(lambda: cluster.swarmpy(*removal, check=False).returncode == 0, 30, "the volume is removed")


@pytest.mark.engines
def test_a_failed_migration_undoes_itself(forge: Forge) -> None:
    forge.run("exec", WEB, "touch", "/data/note")
    with_system_file = {"volumes": ["data:/data", "/etc/localtime:/etc/localtime"]}
    for flags, settings in (((), {}), (("--atomic",), {}), ((), with_system_file)):
        assert "its data was put back too" in forge.deploy(EXITS, *flags, status=1, **settings)
        forge.assert_restored()
    check = {"test": "wget -q -O- 127.0.0.1/missing", "interval": "1s", "retries": 2}
    forge.deploy("touch /data/v3; exec httpd -f -h /data", healthcheck=check, status=1)
    forge.assert_restored()
    assert forge.files() == {"index.html", "note"}


def test_a_later_snapshot_reuses_the_one_copy_and_the_checkpoint_comes_back_from_the_repository(
    forge: Forge,
) -> None:
    forge.run("exec", WEB, "touch", "/data/note")
    forge.deploy("touch /data/v3; httpd -h /data; while :; do date >/data/tick; sleep 0.5; done")
    forge.run("snapshot", "create")
    folder = f"/var/lib/docker/volumes/{VOLUME}"
    listing = forge.cluster.exec_on("m1", "sh", "-c", f"cd {folder}; echo swarmpy-c* swarmpy-copy/_data/v*")
    assert listing.stdout.split() == ["swarmpy-copy", "swarmpy-copy/_data/v3"]
    forge.assert_restored(forge.run("service", "restore", WEB))
    assert forge.files() == {"index.html", "note"}


def forward_a_port(forge: Forge, _name: str) -> None:
    cluster = forge.cluster
    command = [*cluster.cli, "-H", cluster.socket("m1", "SWARMPY_HOST"), "port-forward", WEB, "18181:81"]
    request = ["curl", "-sf", "--noproxy", "*", "http://127.0.0.1:18181/v3"]
    with subprocess.Popen(command) as forwarder:
        try:
            wait_until(lambda: subprocess.call(request) == 0, 20, "the port is forwarded")
        finally:
            forwarder.terminate()


def restart_the_daemon(forge: Forge, _name: str) -> None:
    forge.cluster.kill("m1", "daemon")
    forge.cluster.start("m1", "daemon")
    wait_until(lambda: forge.cluster.swarmpy("node", "ls", check=False).returncode == 0, 60, "it answers")


WAYS = {
    "task address": (
        lambda forge, name: forge.run("exec", SIDE, "wget", "-q", "-O-", f"{name}:81/v3"),
        "a client has connected",
    ),
    "host port": (
        lambda forge, _: forge.cluster.exec_on("m1", "curl", "-sf", "http://127.0.0.1:8181/v3"),
        "a client has connected",
    ),
    "exec": (lambda forge, name: forge.engine("exec", name, "true"), "a command was run"),
    "cp": (lambda forge, name: forge.engine("cp", str(forge.file), f"{name}:/data/"), "files or input"),
    "port-forward": (forward_a_port, "a port was forwarded"),
    "another container": (lambda forge, _: forge.files(mode="rw"), "another container has mounted"),
    "unknown": (restart_the_daemon, "has not watched"),
}


def check_way(forge: Forge, way: str) -> None:
    reach, reason = WAYS[way]
    name = forge.start_unready_version()
    reach(forge, name)
    forge.engine("kill", name)
    wait_until(lambda: forge.update_state() != "updating", 60, "the update has failed")
    explanation = forge.run("explain", WEB)
    assert reason in explanation
    assert forge.update_state() == "paused"
    assert "v3" in forge.files()
    forge.assert_restored(forge.run(*re.findall(r"'swarmpy (service restore \w+)'", explanation)[0].split()))


@pytest.mark.engines
def test_data_that_may_have_been_reached_is_put_back_only_on_request(forge: Forge) -> None:
    for way in WAYS:
        check_way(forge, way)


def test_without_snapshots_the_replaced_data_stays_on_its_node(forge: Forge) -> None:
    forge.run("snapshot", "configure", "--disable")
    forge.run("exec", WEB, "touch", "/data/note")
    assert "its data was put back too" in forge.deploy(EXITS, status=1)
    [key] = re.findall(r"is in snapshot (\w+)", forge.run("explain", WEB))
    forge.deploy("touch /data/v3; exec httpd -f -h /data")
    forge.run("exec", WEB, "touch", "/data/later")
    undo = re.findall(r"present: swarmpy (.*)", forge.run("service", "restore", WEB))[0]
    assert forge.files() == {"index.html", "note"}
    assert key in forge.run("snapshot", "ls")
    forge.run(*undo.split())
    assert forge.files() == {"index.html", "note", "v3", "later"}
    forge.run("snapshot", "restore", "--overwrite", "--at", key, VOLUME)
    assert forge.files() == {"index.html", "note", "v3"}
    forge.run("snapshot", "configure", "--repo", "built-in")
