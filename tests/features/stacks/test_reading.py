"""A new stack's files are read as Compose reads them, and every stack keeps the reading that it has."""

import shlex

import pytest
from msgspec.structs import replace

from swarmpy.api.volumes import catalog
from swarmpy.features.git.port import LoadOptions
from swarmpy.model.commands import CreateService
from swarmpy.model.labels.compose import DOCKER_READING_LABEL, LABEL
from swarmpy.model.objects import ComposeReading, Follow, FollowSettings, Volume
from swarmpy.model.specs import compact_json
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.plan.levels import FEATURE_LEVEL, PREVIOUS_LEVEL
from swarmpy.state.changes import Put
from tests.features.stacks.api_harness import LABELS, finish, stack
from tests.features.stacks.deploy_command import deploy

__all__ = ["deploy"]  # a fixture

BASE = "services: {web: {image: 'app:1', env_file: app.env, environment: {DEV_LOGIN: '1'}}}"
AS_COMPOSE = ("API_KEY=abc", "DEV_LOGIN=")
AS_DOCKER = ('API_KEY="abc"', "DEV_LOGIN=1")


@pytest.fixture
def environment(rig, deploy, tmp_path):
    async def environment(line='API_KEY="abc"', flags=()):
        (tmp_path / "app.env").write_text(f"{line}\n")
        (tmp_path / "prod.yaml").write_text("services: {web: {environment: {DEV_LOGIN: ''}}}")
        code, output = await deploy("-c", str(tmp_path / "prod.yaml"), *flags, text=BASE)
        assert code == 0, output
        return rig.control.current.service_named("shop_web").view.task_template.container.env

    return environment


def add_volume(rig):
    node = next(iter(rig.control.current.nodes))
    rig.control.evolve([Put(Volume(id="v", name="shop_data", node_id=node.id))])


async def test_a_new_stack_keeps_composes_reading_even_after_its_removal(rig, environment, monkeypatch):
    monkeypatch.setenv("DEV_LOGIN", "from the shell")
    assert await environment("API_KEY=abc") == AS_COMPOSE
    assert await environment() == AS_COMPOSE
    add_volume(rig)
    await stack(rig, "rm", "-d", "shop")
    assert await environment() == AS_COMPOSE


async def test_a_stack_with_a_volume_is_not_new(rig, environment):
    add_volume(rig)
    assert await environment() == AS_DOCKER


async def test_dockers_reading_is_a_setting_that_a_flag_ends(rig, environment):
    add_volume(rig)
    await environment()
    assert "stack deploy -c FILE --read-as-compose shop" in (await stack(rig, "settings", "shop"))[1]
    assert await environment(flags=["--read-as-compose", "--plan"]) == AS_DOCKER
    assert await environment() == AS_DOCKER
    assert await environment(flags=["--read-as-compose"]) == AS_COMPOSE
    assert await environment('API_KEY="new"') == ("API_KEY=new", "DEV_LOGIN=")
    assert "--read-as-compose" not in (await stack(rig, "settings", "shop"))[1]


async def test_a_stack_that_is_new_during_an_upgrade_gets_composes_reading(rig, environment):
    set_level(rig, PREVIOUS_LEVEL)
    assert await environment() == AS_COMPOSE


async def test_a_stack_that_docker_creates_again_has_dockers_reading(rig, environment):
    await environment()
    await stack(rig, "rm", "-d", "shop")
    spec = {"Name": "shop_web", "Labels": LABELS, "TaskTemplate": {"ContainerSpec": {"Image": "app:1"}}}
    await rig.control.submit(CreateService(id="web", spec=compact_json(spec)))
    assert await environment() == AS_DOCKER


def set_level(rig, level):
    state = rig.control.current
    nodes = [replace(one, description=replace(one.description, feature_level=level)) for one in state.nodes]
    rig.control.evolve([*map(Put, nodes), Put(replace(state.cluster, feature_level=level))])


def spec_of(rig, name="shop_web"):
    return rig.control.current.service_named(name).view


async def test_a_service_keeps_its_command_after_an_upgrade_while_a_new_one_has_composes(rig, deploy):
    web = "services:\n  web: {image: 'app:1', command: 'a && b', entrypoint: []}\n"
    both = f"{web}  new: {{image: 'app:1', command: 'c #d', entrypoint: []}}\n"
    set_level(rig, PREVIOUS_LEVEL)
    assert (await deploy(text=web))[0] == 0
    assert "need swarmpy" in (await deploy("--read-as-compose", text=web.replace("&&", "")))[1]
    before = spec_of(rig).task_template
    assert (before.container.command, before.container.args) == ((), ("a", "&&", "b"))
    set_level(rig, FEATURE_LEVEL)
    for _ in range(2):
        assert (await deploy(text=both))[0] == 0
        new = spec_of(rig, "shop_new").task_template.container
        assert (spec_of(rig).task_template, new.command, new.args) == (before, ("",), ("c", "#d"))
    listed = (await stack(rig, "settings", "shop"))[1]
    assert ("shop_web" in listed, "shop_new" in listed) == (True, False)
    code, output = await deploy("--read-as-compose", text=both)
    assert (code, "Compose would drop `&`" in output) == (1, True)
    assert (await deploy("--read-as-compose", text=both.replace("&&", "")))[0] == 0
    assert spec_of(rig).task_template.container.command == ("",)
    assert DOCKER_READING_LABEL not in spec_of(rig).labels
    assert "--read-as-compose" not in (await stack(rig, "settings", "shop"))[1]


async def test_a_service_that_has_needed_nothing_of_dockers_reading_gets_composes(rig, deploy):
    rig.control.evolve([Put(ComposeReading(id="shop"))])
    await deploy(text="services: {web: {image: 'app:1'}}")
    await deploy(text="services: {web: {image: 'app:1', entrypoint: []}}")
    assert spec_of(rig).task_template.container.command == ("",)


@pytest.fixture
def in_project(rig, deploy, tmp_path, monkeypatch):
    """Runs a command of `stack` in a folder with a default file and an override file."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "compose.yaml").write_text("services: {web: {image: 'app:1', environment: [PW=default]}}")
    (tmp_path / "compose.override.yaml").write_text("services: {web: {environment: [PW=real]}}")

    async def run(*words):
        result = await stack(rig, *words)
        await finish(rig)
        return result

    return run


DEPLOY = ("deploy", "-d", "--resolve-image=never", "shop")


@pytest.mark.parametrize("has_volume", [False, True])
@pytest.mark.parametrize(("line", "value", "verb"), [(1, "real", "read"), (2, "default", "skipped")])
async def test_a_new_stack_chooses_once_about_its_override_file(
    rig, in_project, line, value, verb, has_volume
):
    if has_volume:
        add_volume(rig)
    assert "--plan shop" in (await in_project("deploy", "--plan", "shop"))[1]
    code, output = await in_project(*DEPLOY)
    assert (code, list(rig.control.current.services)) == (1, [])
    printed = shlex.split(output.splitlines()[line].partition(":")[2])
    assert printed[:4] == ["swarmpy", "-H", f"unix://{rig.socket}", "stack"]
    for words in (printed[4:], DEPLOY):
        code, output = await in_project(*words)
        assert (code, "override" in output) == (0, False), output
        assert spec_of(rig).task_template.container.env == (f"PW={value}",)
    assert f"compose.override.yaml is {verb}" in (await in_project("settings", "shop"))[1]
    assert f"PW: {value}" in (await in_project("config", "shop"))[1]


async def test_a_chosen_override_file_is_not_lost_by_accident(rig, in_project, tmp_path):
    await in_project(*DEPLOY, "-c", "compose.yaml", "-c", "compose.override.yaml")
    (tmp_path / "compose.override.yaml").unlink()
    code, output = await in_project(*DEPLOY)
    assert (code, "adding --compose-file compose.yaml" in output) == (1, True)
    for words in ((*DEPLOY, "--compose-file", "compose.yaml"), DEPLOY):
        assert (await in_project(*words))[0] == 0
        assert spec_of(rig).task_template.container.env == ("PW=default",)


async def test_a_running_stack_goes_on_without_an_override_file_that_it_has_not_chosen(
    rig, in_project, tmp_path
):
    (tmp_path / "other.yaml").write_text((tmp_path / "compose.yaml").read_text())
    await in_project(*DEPLOY, "-c", "other.yaml")
    code, output = await in_project(*DEPLOY)
    assert (code, "compose.override.yaml:1: this file is not read" in output) == (0, True)
    assert spec_of(rig).task_template.container.env == ("PW=default",)


async def test_a_service_takes_a_free_port_of_its_range_and_keeps_it(rig, deploy):
    def file(**ports):
        return "services:\n" + "".join(
            f"  {key}: {{image: 'app:1', ports: ['{ports[key]}:80']}}\n" for key in ports
        )

    def published():
        return {
            one.name: [port.published_port for port in one.view.ports] for one in rig.control.current.services
        }

    assert (await deploy(text=file(b="8000-8003", c="8000-8003", fixed="8000")))[0] == 0
    assert published() == {"shop_b": [8001], "shop_c": [8002], "shop_fixed": [8000]}
    assert (await deploy(text=file(a="8000-8003", b="8000-8003", c="8000-8003")))[0] == 0
    assert published() == {"shop_a": [8003], "shop_b": [8001], "shop_c": [8002], "shop_fixed": [8000]}
    code, output = await deploy(text=file(z="8000-8003"))
    assert (code, "shop_fixed" in output) == (1, True)


async def test_a_dependency_that_a_run_has_started_makes_no_choice(rig, in_project):
    spec = {"Name": "shop_db", "Labels": LABELS | {LABEL: "true"}}
    spec["TaskTemplate"] = {"ContainerSpec": {"Image": "db:1"}}
    await rig.control.submit(CreateService(id="db", spec=compact_json(spec)))
    code, output = await in_project(*DEPLOY)
    assert (code, "Without it:" in output) == (1, True)


@pytest.mark.parametrize(
    ("label", "expected"),
    [("com.docker.compose.project", AS_COMPOSE), ("com.docker.stack.namespace", AS_DOCKER)],
)
async def test_a_volume_from_before_the_cluster_has_the_reading_of_what_made_it(
    deploy, rig, tmp_path, monkeypatch, label, expected
):
    async def find_volumes(*_, **__):
        return [LocalVolume(name="shop_data", labels={label: "shop"})]

    monkeypatch.setattr(catalog, "find_volumes", find_volumes)
    (tmp_path / "app.env").write_text('API_KEY="abc"\n')
    assert (await deploy(text=f"{BASE}\nvolumes: {{data: {{}}}}"))[0] == 0
    assert spec_of(rig).task_template.container.env[0] == expected[0]


async def test_a_deployment_by_hand_chooses_no_file_for_the_commits_of_a_followed_stack(rig, in_project):
    rig.control.evolve([Put(Follow(id="shop", branch="main", settings=FollowSettings(branch="main")))])
    assert (await in_project(*DEPLOY, "-c", "compose.yaml", "-c", "compose.override.yaml"))[0] == 0
    state = rig.control.current
    assert not LoadOptions.of(state, state.follows["shop"], FollowSettings(), "c1").reads_override
