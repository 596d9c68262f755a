"""`swarmpy run` adds a service that is not deployed from the stack's Compose file."""

import asyncio

import pytest

from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client
from swarmpy.features.oneoff.cli import undeployed
from swarmpy.features.stacks.plan import reading
from swarmpy.features.stacks.plan.settings import stored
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
    depends_on: [web]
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

    async def prepare(name="shop_seed", text=FILE, **flags):
        (tmp_path / "compose.yaml").write_text(text)
        parsed = ParsedArgs("swarmpy run", f"unix://{rig.socket}")
        parsed.args = [name]
        parsed.values = flags
        return await asyncio.to_thread(undeployed.prepare, Client(parsed.host), parsed)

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


@pytest.mark.parametrize(
    ("name", "error"),
    [
        ("seed", "name it STACK_seed"),
        ("nginx", "see 'swarmpy service ls'"),
        ("shop_sead", 'did you mean "seed"'),
        ("my_blog_db_seed", "stacks my_blog and my_blog_db"),
    ],
)
async def test_a_name_must_fit_one_stack_and_key(prepare, name, error):
    with pytest.raises(CommandError, match=error):
        await prepare(name, FILE.replace("  web:", "  db_seed: {image: x}\n  web:"))


FIRST = """
services:
  app: {image: "app:1", env_file: app.env, volumes: ["data:/data"], depends_on: [db], ports: ["8080:80"]}
  db: {image: "db:1", env_file: app.env}
  admin: {image: "admin:1", environment: {PASSWORD: "${UNSET_PASSWORD}"}}
volumes: {data: {}}
"""


@pytest.mark.parametrize(("no_deps", "others"), [(False, {"my_blog_db"}), (True, set())])
async def test_a_new_stack_gets_only_what_the_run_needs_and_composes_reading(
    rig, prepare, tmp_path, no_deps, others
):
    (tmp_path / "app.env").write_text('NAME="quoted"')
    assert await prepare("my_blog_app", FIRST, **{"no-deps": no_deps}) == "my_blog_app"
    state = rig.control.current
    assert {one.name for one in state.services} == {"shop_web", "my_blog_app", *others}
    assert state.service_named("my_blog_app").view.task_template.container.env == ("NAME=quoted",)
    assert reading.of_stack(state, "my_blog") == "compose"


async def test_a_misspelled_stack_starts_no_second_copy_of_a_deployed_project(rig, prepare):
    with pytest.raises(CommandError, match="may be that of stack shop: run shop_seed, or"):
        await prepare("shpo_seed")
    assert [one.name for one in rig.control.current.services] == ["shop_web"]
    assert await prepare("staging_seed", **{"compose-file": ["compose.yaml"]}) == "staging_seed"
    assert await prepare("staging_seed") == "staging_seed"


async def test_only_a_run_that_begins_a_stack_chooses_its_override_file(rig, prepare, tmp_path):
    (tmp_path / "compose.override.yaml").write_text("services: {seed: {user: ann}}")
    both = {"compose-file": ["compose.yaml", "compose.override.yaml"]}
    await prepare(**both)
    assert stored.of(rig.control.current, "shop").override is None
    for flags in (both, {"compose-file": ["compose.yaml"]}, {}):
        await prepare("staging_seed", **flags)
    assert rig.control.current.service_named("staging_seed").view.task_template.container.user == "ann"
