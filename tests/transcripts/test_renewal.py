"""`service restart --renew-anon-volumes`, from the CLI to a simulated node."""

import asyncio
import json
import re

import pytest

from swarmpy.sim.fakes import volumes as fake_volumes
from swarmpy.sim.workloads.owner import DEPLOYER
from tests.transcripts.terminal import run

RENEW = "swarmpy service restart --renew-anon-volumes blog_web"


async def deploy(terminal, image):
    web = {"image": image, "volumes": ["/html", "content:/html/content"]}
    project = {"services": {"web": web}, "volumes": {"content": None}}
    (terminal.folder / "compose.yaml").write_text(json.dumps(project))
    await terminal.type("swarmpy stack deploy -c compose.yaml blog")


def starts(terminal):
    """Return how many tasks have started on the content of the unnamed volume, and of the named one."""
    content = terminal.sim.machines["m1"].volumes.content
    [unnamed] = [name for name in content if name.startswith("blog_web.")]
    return content[unnamed].count(b"row\n"), content["blog_content"].count(b"row\n")


def test_command_waits_for_the_new_task_after_a_completed_update(tmp_path):
    async def script(terminal):
        for image in ("web:1", "web:2"):
            await deploy(terminal, image)
        said = await terminal.type(RENEW)
        assert "swarmpy snapshot restore" in said
        assert "not stable" not in said
        assert starts(terminal) == (1, 3)

    run(tmp_path, script)


def test_a_deployer_renews_the_volumes_of_their_own_stack_only(tmp_path):
    async def script(terminal):
        await deploy(terminal, "web:1")
        await terminal.type("swarmpy stack deploy -c compose.yaml acme")
        await terminal.create_deployer()
        assert (await terminal.run_cli(DEPLOYER, RENEW)).code == 1
        output = await terminal.run_cli(DEPLOYER, RENEW.replace("blog", "acme"))
        assert output.code == 0, output.text
        assert "swarmpy snapshot restore" in output.text
        assert starts(terminal) == (1, 1)

    run(tmp_path, script)


def test_nothing_is_emptied_without_a_snapshot(tmp_path):
    async def script(terminal):
        await deploy(terminal, "web:1")
        await terminal.type("swarmpy snapshot configure --exclude 'blog_web.*'")
        assert "Nothing was renewed" in await terminal.type(RENEW, 1)
        await deploy(terminal, "web:1")
        assert starts(terminal) == (2, 2)

    run(tmp_path, script)


def test_with_snapshots_turned_off_the_node_keeps_the_data(tmp_path):
    async def script(terminal):
        await terminal.type("swarmpy snapshot configure --disable")
        await deploy(terminal, "web:1")
        [command] = re.findall(r"back: (swarmpy .*)", await terminal.type(RENEW))
        assert starts(terminal) == (1, 2)
        await terminal.type(command)
        assert starts(terminal) == (2, 3)

    run(tmp_path, script)


@pytest.mark.parametrize("emptied", [0, 1])
def test_interrupted_renewal_empties_all_volumes_or_none(tmp_path, monkeypatch, emptied):
    """The daemon dies when the node is about to empty the first volume, or the second."""
    commit = fake_volumes._Staging.commit

    async def script(terminal):
        machine = terminal.sim.machines["m1"]
        commits = []

        async def dying(staging, target):
            commits.append(target.name)
            if len(commits) == emptied + 1:
                asyncio.get_running_loop().call_soon(machine.kill)
                await asyncio.sleep(3600)
            await commit(staging, target)

        def contents():
            return [one for name, one in machine.volumes.content.items() if name.startswith("blog_web.")]

        project = {"services": {"web": {"image": "web:1", "volumes": ["/html", "/plugins"]}}}
        (tmp_path / "compose.yaml").write_text(json.dumps(project))
        await terminal.type("swarmpy stack deploy -c compose.yaml blog")
        machine.volumes.content.update(dict.fromkeys(machine.volumes.content, b"old\n"))
        monkeypatch.setattr(fake_volumes._Staging, "commit", dying)
        said = await terminal.type(RENEW, None)
        await asyncio.sleep(5)
        machine.start()
        await asyncio.sleep(120)
        counts = [(one.count(b"old\n"), one.count(b"row\n")) for one in contents()]
        assert counts == [(0, 1), (0, 1)], "one task has started, on two empty volumes"
        [command] = re.findall(r"back: (swarmpy .*)", said)
        await terminal.type(command)
        assert [one.startswith(b"old\n") for one in contents()] == [True, True], said

    run(tmp_path, script)
