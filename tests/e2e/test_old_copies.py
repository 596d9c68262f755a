"""Old copies of volumes, moves that keep failing and interrupted renewals, on real Engines."""

import json
import re
import tarfile

import pytest

from tests.e2e.cluster import WEB_1, wait_until
from tests.e2e.private_labs import new_lab

pytestmark = [pytest.mark.lab, pytest.mark.restic, pytest.mark.full]

FAST = ("--stop-grace-period", "0s")


def say(cluster, *args, check=True):
    result = cluster.swarmpy(*args, check=check, seconds=200)
    print("$ swarmpy", *args, "\n" + result.stdout + result.stderr)
    return result.stdout + result.stderr


def shell(cluster, service, script):
    return cluster.swarmpy("exec", service, "sh", "-c", script).stdout


def set_node(cluster, node, availability):
    cluster.swarmpy("node", "update", "--availability", availability, node)


def wait_until_on(cluster, service, node):
    def is_there():
        return [one["Node"] for one in cluster.tasks(service)] == [node]

    wait_until(is_there, 120, f"{service} runs on {node}")


def directory(cluster, node, volume):
    return cluster.engine("volume", "inspect", "-f", "{{.Mountpoint}}", volume, node=node).stdout.strip()


def lose(cluster, node):
    cluster.kill(node, "node")
    wait_until(lambda: cluster.nodes()[node]["Status"] == "Down", 120, f"{node} is down")


@pytest.mark.timeout(900)
def test_old_copies_block_neither_the_restore_of_a_lost_node_nor_a_drain():
    def read(node, volume):
        return cluster.exec_on(node, "cat", f"{directory(cluster, node, volume)}/file").stdout

    with new_lab("old", workers=1) as cluster:
        set_node(cluster, "w1", "pause")
        cluster.create("db", *FAST, "--mount", "source=data,target=/data")
        wait_until_on(cluster, "db", "m1")
        shell(cluster, "db", "echo first >/data/file")
        set_node(cluster, "w1", "active")
        set_node(cluster, "m1", "drain")
        wait_until_on(cluster, "db", "w1")
        set_node(cluster, "m1", "active")
        shell(cluster, "db", "echo saved >/data/file")
        say(cluster, "snapshot", "create")
        shell(cluster, "db", "echo unsaved >/data/file")
        lose(cluster, "w1")

        advice = re.search(r"'swarmpy (snapshot restore --from w1)'", say(cluster, "status", check=False))
        said = say(cluster, *advice[1].split())
        wait_until_on(cluster, "db", "m1")
        assert shell(cluster, "db", "cat /data/file") == "saved\n"
        say(cluster, *re.search(r"had: swarmpy (.*)", said)[1].split())
        assert read("m1", "data-old") == "first\n"

        cluster.start("w1", "node")
        wait_until(lambda: cluster.nodes()["w1"]["Status"] == "Ready", 120, "w1 is back")
        say(cluster, "snapshot", "configure", "--disable")
        set_node(cluster, "m1", "drain")
        wait_until_on(cluster, "db", "w1")
        assert shell(cluster, "db", "cat /data/file") == "saved\n"
        assert read("w1", re.search(r"data-old-\S+", say(cluster, "volume", "ls"))[0]) == "unsaved\n"

        set_node(cluster, "m1", "active")
        say(cluster, "volume", "rm", "--node", "m1", "data")
        cluster.engine("volume", "create", "data", node="m1")
        cluster.exec_on("m1", "sh", "-c", f"echo mine >{directory(cluster, 'm1', 'data')}/file")
        set_node(cluster, "w1", "drain")
        wait_until(
            lambda: "not moved" in cluster.swarmpy("status", check=False).stdout, 60, "it is a problem"
        )
        assert "has a volume data that is not empty" in " ".join(say(cluster, "status", check=False).split())
        assert read("m1", "data") == "mine\n"
        say(cluster, "volume", "rm", "--force", "--node", "m1", "data")
        wait_until_on(cluster, "db", "m1")
        assert "not moved" not in say(cluster, "status", check=False)


@pytest.mark.timeout(600)
def test_old_copy_of_a_host_folder_goes_into_a_snapshot(tmp_path):
    def give_own_folder(node):
        """The nodes share the machine's files."""
        cluster.exec_on(node, "mkdir", "-p", folder, f"{tmp_path}/{node}")
        cluster.exec_on(node, "mount", "--bind", f"{tmp_path}/{node}", folder)

    folder = f"{tmp_path}/files"
    with new_lab("folder", workers=2) as cluster:
        set_node(cluster, "m1", "pause")
        set_node(cluster, "w2", "pause")
        give_own_folder("w1")
        give_own_folder("w2")
        cluster.create("db", *FAST, "--mount", f"type=bind,source={folder},target=/data")
        wait_until_on(cluster, "db", "w1")
        set_node(cluster, "w2", "active")
        shell(cluster, "db", "echo saved >/data/file")
        say(cluster, "snapshot", "create")
        shell(cluster, "db", "echo unsaved >/data/file")
        lose(cluster, "w1")
        say(cluster, "snapshot", "restore", "--from", "w1")
        wait_until_on(cluster, "db", "w2")
        cluster.start("w1", "node")
        wait_until(lambda: cluster.nodes()["w1"]["Status"] == "Ready", 120, "w1 is back")
        give_own_folder("w1")
        say(cluster, "snapshot", "create")
        lose(cluster, "w2")

        said = say(cluster, "snapshot", "restore", "--from", "w2")
        wait_until_on(cluster, "db", "w1")
        assert shell(cluster, "db", "cat /data/file") == "saved\n"
        command = re.search(r"had: swarmpy (.* --as (\S+) .*)", said)
        say(cluster, *command[1].split())
        kept = cluster.exec_on("w1", "cat", f"{directory(cluster, 'w1', command[2])}/file")
        assert kept.stdout == "unsaved\n"


@pytest.mark.timeout(600)
def test_renewal_that_is_interrupted_halfway_is_finished_and_can_be_undone(tmp_path):
    def files(path):
        return cluster.exec_on("m1", "ls", path).stdout.split()

    with new_lab("renew", workers=0) as cluster:
        web = {"image": WEB_1, "volumes": ["/html", "/plugins"], "stop_grace_period": "1s"}
        (tmp_path / "compose.yaml").write_text(json.dumps({"services": {"web": web}}))
        say(cluster, "stack", "deploy", "-c", str(tmp_path / "compose.yaml"), "blog")
        wait_until_on(cluster, "blog_web", "m1")
        shell(cluster, "blog_web", "echo a >/html/core; echo b >/plugins/shop")
        names = cluster.engine("volume", "ls", "-q", node="m1").stdout.split()
        first, second = (directory(cluster, "m1", name) for name in names if name.startswith("blog_web."))
        cluster.exec_on("m1", "mount", "--bind", second, second)  # a mount point cannot be renamed
        said = say(cluster, "service", "restart", "--detach", "--renew-anon-volumes", "blog_web")
        wait_until(lambda: not files(first), 60, "the first volume is empty")
        wait_until(lambda: "emptied yet" in cluster.swarmpy("service", "ls").stderr, 60, "the task waits")
        say(cluster, "status", check=False)
        assert (len(files(second)), cluster.tasks("blog_web")) == (1, [])
        cluster.kill("m1", "daemon")
        cluster.exec_on("m1", "umount", second)
        cluster.start_all()
        wait_until_on(cluster, "blog_web", "m1")
        assert shell(cluster, "blog_web", "find /html /plugins -type f") == ""
        [command] = re.findall(r"back: swarmpy (.*)", said)
        say(cluster, *command.split())
        wait_until_on(cluster, "blog_web", "m1")
        assert shell(cluster, "blog_web", "cat /html/core /plugins/shop") == "a\nb\n"


@pytest.mark.timeout(600)
def test_replaced_data_that_stays_on_its_node_returns_once_the_volume_has_moved_back(tmp_path):
    with new_lab("kept", workers=1) as cluster:
        say(cluster, "snapshot", "configure", "--disable")
        set_node(cluster, "w1", "pause")
        cluster.create("db", *FAST, "--mount", "source=data,target=/data")
        wait_until_on(cluster, "db", "m1")
        set_node(cluster, "w1", "active")
        shell(cluster, "db", "echo replaced >/data/file")
        (tmp_path / "file").write_text("imported\n")
        with tarfile.open(tmp_path / "data.tar", "w") as archive:
            archive.add(tmp_path / "file", "file")
        said = say(cluster, "volume", "import", "--overwrite", "--stop", "data", str(tmp_path / "data.tar"))
        undo = re.search("earlier data back: swarmpy (.*)", said)[1].split()
        wait_until_on(cluster, "db", "m1")
        say(cluster, "volume", "move", "data", "--to", "w1")

        say(cluster, *re.search("run 'swarmpy (.*?)'", say(cluster, *undo, check=False))[1].split())
        wait_until_on(cluster, "db", "m1")
        assert shell(cluster, "db", "cat /data/file") == "imported\n"
        say(cluster, *undo)
        assert shell(cluster, "db", "cat /data/file") == "replaced\n"
