"""What `stack deploy` refuses, repeats and waits for, against an in-memory cluster."""

import asyncio
import sys
from asyncio.subprocess import PIPE

import pytest
from msgspec.structs import replace

from swarmpy.state.changes import Put
from tests.features.stacks.api_harness import finish, stack
from tests.features.stacks.deploy_command import FILE, deploy

__all__ = ["deploy"]


async def test_unset_variable_is_refused_until_it_is_confirmed(rig, deploy):
    await deploy(password="hunter2")
    before = rig.control.current.service_named("shop_db")
    code, text = await deploy()
    assert (code, rig.control.current.service_named("shop_db")) == (1, before)
    assert "compose.yaml:7: variable PW is not set, but service shop_db was deployed with a value" in text
    assert "--allow-unset PW" in text
    assert "hunter2" not in f"{text}{list(rig.control.current.releases)}"
    assert (await deploy("--allow-unset", "PW"))[0] == 0
    assert (await deploy(text=FILE % 2))[0] == 0, "the confirmation lasts"
    assert (await stack(rig, "rollback", "-d", "--to", "1", "shop"))[0] == 0
    assert (await deploy())[0] == 1, "the rollback has brought the value back"


@pytest.mark.parametrize("flags", [(), ("--plan",)])
async def test_refused_variable_is_not_said_to_be_empty(deploy, flags):
    file = FILE.replace(":-changeme", "") % "$OTHER"
    await deploy(text=file, password="hunter2")
    _, text = await deploy("--all-warnings", *flags, text=file)
    assert "--allow-unset PW" in text
    assert "PW is not set; using an empty string" not in text
    assert "OTHER is not set; using an empty string" in text
    _, text = await deploy("--allow-unset", "PW", *flags, text=file)
    assert "PW is not set; using an empty string" in text


@pytest.mark.parametrize("flags", [(), ("--atomic",)])
async def test_a_service_that_was_failing_is_named_and_not_awaited(rig, deploy, tmp_path, flags):
    text = FILE + "  side: {image: 'side:1', deploy: {placement: {constraints: [node.labels.ssd==1]}}}\n"
    await deploy(text=text % 1)
    (file := tmp_path / "compose.yaml").write_text(text % 2)
    command = asyncio.create_task(
        stack(rig, "deploy", "--resolve-image=never", "-c", str(file), *flags, "shop")
    )
    while not command.done():
        await finish(rig)
        await asyncio.sleep(0.2)
    code, output = command.result()
    assert code == 0, output
    assert output.count("Warning: service shop_side: it was failing before this release") == 1


async def test_env_add_takes_no_value_away(rig, deploy):
    await deploy(password="hunter2")
    command = ("-m", "swarmpy", "-H", f"unix://{rig.socket}", "service", "update", "--env-add", "PASSWORD")
    process = await asyncio.create_subprocess_exec(sys.executable, *command, "-d", "shop_db", stderr=PIPE)
    assert b"remove it with --env-rm PASSWORD" in (await process.communicate())[1]
    assert "PASSWORD=hunter2" in rig.control.current.service_named("shop_db").spec


async def test_repeated_warnings_shrink_to_one_line(deploy):
    def warnings(text):
        return [line for line in text.splitlines() if line.startswith("Warning") or "--all-warnings" in line]

    assert len(warnings((await deploy())[1])) == 2
    *new, repeated = warnings((await deploy(text="\n\n" + FILE % "2$NOT_SET"))[1])
    assert ["variable NOT_SET is not set" in line for line in new] == [True]
    assert repeated == "2 earlier warnings: see --all-warnings"
    assert len(warnings((await deploy("--all-warnings"))[1])) == 2


async def test_a_release_says_that_a_node_did_not_search_for_databases(rig, deploy):
    await deploy()
    del rig.control.open_stream  # no node answers now
    code, output = await deploy(text=FILE % 2)
    assert (code, "a task could not be searched for SQLite databases" in output) == (0, True)


async def test_propagation_names_the_nodes_that_are_behind_and_the_release_that_is_ending(rig, deploy):
    await deploy()
    service = rig.control.current.service_named("shop_db")
    release = next(iter(rig.control.current.releases))
    rig.control.evolve([Put(replace(release, state="running"))])

    async def one_behind(version):
        first, *others = rig.control.current.nodes
        return {first.id: version - 1} | {node.id: version for node in others}

    rig.control.applied_versions = one_behind
    _, reply = await rig.call("POST", "/swarmpy/v1/progress", {"Services": [service.id], "Propagation": 0})
    assert reply["propagation"]["behind"] == [next(iter(rig.control.current.nodes)).hostname]
    assert reply["propagation"]["ending_releases"] == ["shop"]
