"""`swarmpy run` adds a service behind a profile from the stack's Compose file."""

import asyncio

import pytest

from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client
from swarmpy.features.oneoff.cli import profiles
from swarmpy.model.labels import ISOLATED_LABEL
from swarmpy.model.objects import Clone
from swarmpy.state.changes import Put
from tests.features.stacks.deploy_command import deploy

__all__ = ["deploy"]

FILE = """
services:
  web: {image: "app:1", configs: [site]}
  seed:
    image: app:1
    profiles: [tools]
    configs: [site]
    networks: [default, tools]
    environment: {PASSWORD: "${SEED_PASSWORD}"}
configs: {site: {content: deployed}}
networks: {tools: {}}
"""


@pytest.fixture
async def prepare(rig, deploy, tmp_path, monkeypatch):
    assert (await deploy(text=FILE))[0] == 0
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SEED_PASSWORD", "correct horse")

    async def prepare(name="shop_seed", text=FILE):
        (tmp_path / "compose.yaml").write_text(text)
        parsed = ParsedArgs("swarmpy run", f"unix://{rig.socket}")
        parsed.args = [name]
        return await asyncio.to_thread(profiles.prepare, Client(parsed.host), parsed)

    return prepare


async def test_only_that_service_is_added_whatever_else_the_file_has_changed(rig, prepare, capsys):
    before = rig.control.current
    assert await prepare(text=FILE.replace("deployed", "edited").replace('"app:1",', '"app:2",'))
    state = rig.control.current
    assert state.service_named("shop_seed").view.is_temporary
    assert state.network_named("shop_tools")
    assert state.service_named("shop_web").spec == before.service_named("shop_web").spec
    assert ([*state.configs], [*state.releases]) == ([*before.configs], [*before.releases])
    assert capsys.readouterr().out == ""


async def test_what_an_earlier_run_has_left_is_not_run(rig, prepare):
    await prepare()
    request = {"Service": "shop_seed"}
    assert (await rig.call("POST", "/swarmpy/v1/one-offs", request))[0] == 404
    await prepare(text=FILE.replace("    profiles", "    user: ann\n    profiles"))
    assert (await rig.call("POST", "/swarmpy/v1/one-offs", request | {"Temporary": True}))[0] == 201
    [task] = rig.control.current.one_off_tasks()
    assert task.view.container.user == "ann"


@pytest.mark.parametrize(
    ("text", "error"),
    [
        (FILE.replace("  web:", "  blog:"), "may be another stack's"),
        (FILE.replace("SEED_PASSWORD", "UNSET_PASSWORD"), "UNSET_PASSWORD is not set"),
        (FILE.replace("    profiles", "    volumes_from: [web]\n    profiles"), "cannot have `volumes_from`"),
    ],
)
async def test_a_refusal_adds_nothing(rig, prepare, text, error):
    with pytest.raises(CommandError, match=error):
        await prepare(text=text)
    assert rig.control.current.service_named("shop_seed") is None


async def test_in_a_clone_it_is_isolated_too(rig, prepare):
    rig.control.evolve([Put(Clone(id="shop", source="live", basic_auth=""))])
    await prepare()
    assert (
        ISOLATED_LABEL in rig.control.current.service_named("shop_seed").view.task_template.container.labels
    )


async def test_a_name_of_no_stack_is_left_to_the_usual_error(prepare):
    assert not await prepare("blog_seed")
