"""`stack deploy` opens no private port, and does not ignore `network_mode`, against an in-memory cluster."""

import asyncio
import re

import pytest

from swarmpy.cli.main import main
from swarmpy.cli.parser.definitions import ParsedArgs
from swarmpy.features.stacks.cli.deploy import add_temporary
from tests.features.stacks.api_harness import finish, stack
from tests.features.stacks.deploy_command import deploy

__all__ = ["deploy"]  # a fixture

SHOP = """services:
  web: {image: "app:1", ports: ["8080:80", "2222:22"], x-routes: ["shop.test,allow=10.0.0.0/8"]}
  cache: {image: "redis:7", ports: ["6379:6379"]}
"""
UNROUTED = SHOP.replace(', x-routes: ["shop.test,allow=10.0.0.0/8"]', "")


def published(rig):
    return {port.published_port for one in rig.control.current.services for port in one.view.ports}


async def swarmpy(rig, *words):
    return await asyncio.to_thread(main, ["-H", f"unix://{rig.socket}", *words])


async def test_private_ports_stay_closed_until_the_advice_is_followed(rig, deploy):
    code, plan = await deploy("--plan", text=SHOP)
    assert (code, plan.count("is not published")) == (0, 2)
    _, output = await deploy(text=SHOP)
    assert "would expose Redis" in output
    assert "would bypass the protection of route shop.test" in output
    assert published(rig) == {2222}
    assert (await deploy("--prune", text=UNROUTED.replace('"8080:80", ', "")))[0] == 0
    assert published(rig) == {2222}
    assert (await stack(rig, "rollback", "-d", "shop"))[0] == 0
    await finish(rig)
    assert published(rig) == {2222}
    for command in re.findall("run 'swarmpy (grant .*?)'", output):
        assert await swarmpy(rig, *command.split()) == 0
    await deploy(text=SHOP)
    assert published(rig) == {2222, 6379, 8080}


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ([UNROUTED], {2222, 8080}),
        ([UNROUTED.replace("redis:7", "own:1")], {2222, 8080}),
        ([UNROUTED.replace("redis:7", "adminer:5").replace(":6379", ":80")], {2222, 6379, 8080}),
        ([UNROUTED.replace("redis:7", "own:1").replace(":6379", ":80"), UNROUTED, SHOP], {2222, 6379, 8080}),
        ([SHOP.replace(",allow=10.0.0.0/8", "")], {2222, 8080}),
        ([SHOP.replace("6379:6379", "192.0.2.1:6379:6379")], {2222, 6379}),
        ([SHOP.replace("6379:6379", "0.0.0.0:6379:6379")], {2222}),
        ([SHOP.replace("redis:7", "own:1")], {2222}),
        ([SHOP.replace("2222:22", "9000:9000")], set()),
        ([SHOP.replace("2222:22", "9000:9000").replace("shop.test", "shop.test,port=80")], {9000}),
    ],
)
async def test_which_ports_are_published(rig, deploy, files, expected):
    for text in files:
        code, output = await deploy(text=text)
        assert code == 0, output
    assert published(rig) == expected


@pytest.mark.parametrize("way", ["file", "by hand"])
async def test_an_open_port_that_bypasses_a_new_protection_is_named_until_it_is_closed(
    rig, deploy, capfd, way
):
    async def output(*words):
        await swarmpy(rig, *words)
        return " ".join("".join(capfd.readouterr()).split())

    text = "services: {web: {image: 'web:1', ports: ['8080:80', '2222:22'], x-routes: ['shop.test,tls=off']}}"
    protected = text.replace("tls=off", "tls=off,allow=10.0.0.0/8")
    await deploy(text=text)
    assert "bypass" not in await output("status")
    if way == "file":
        _, said = await deploy(text=protected)
    else:
        said = await output(
            "service", "update", "-d", "--route-add", "shop.test,allow=10.0.0.0/8", "shop_web"
        )
    assert said.count("is open to everyone") == 1
    assert "port 8080 is open to everyone, and bypasses the protection of route shop.test" in said
    [advice] = re.findall("A port bypasses its route. Fix: run 'swarmpy (.*?)'", await output("status"))
    assert await swarmpy(rig, *advice.split(), "-d") == 0
    await finish(rig)
    assert (await deploy(text=protected))[0] == 0
    assert published(rig) == {2222}
    assert "bypass" not in await output("status")


async def test_none_is_applied_to_a_running_service_and_takes_no_port_or_route(rig, deploy, capfd):
    await deploy(text="services: {app: {image: 'app:1'}}")
    _, output = await deploy(text="services: {app: {image: 'app:1', network_mode: none}}")
    assert "changed: networks" in output
    [attachment] = rig.control.current.service_named("shop_app").view.task_template.networks
    assert attachment.target == "none"
    for flag, error in (
        ("--publish-add=81:80", "cannot publish"),
        ("--route-add=a.test", "cannot have routes"),
    ):
        assert await swarmpy(rig, "service", "update", "-d", flag, "shop_app") == 1
        assert error in capfd.readouterr().err


async def test_a_new_service_does_not_start_with_an_unset_password(rig, deploy):
    text = "services: {web: {image: 'app:1', environment: {A: $ADMIN_PASSWORD, B: $JWT_SECRET}}}"
    code, output = await deploy(text=text)
    assert (code, len(rig.control.current.services), "using an empty string" in output) == (1, 0, False)
    [flags] = re.findall(r"add (--allow-unset ADMIN_PASSWORD --allow-unset JWT_SECRET)\.", output)
    assert (await deploy(*flags.split(), text=text))[0] == 0
    assert (await deploy(text=text.replace("app:1", "app:2")))[0] == 0


CLOUD = "services: {web: {image: 'owncloud/ocis:7', ports: ['9200:9200']}}"


@pytest.mark.parametrize(("advice", "expected"), [("grant", {9200}), ("set", set())])
async def test_a_new_stack_without_a_way_in_stops_until_its_owner_chooses(rig, deploy, advice, expected):
    code, output = await deploy(text=CLOUD)
    assert (code, len(rig.control.current.services)) == (1, 0)
    assert "what may be Elasticsearch (its usual port is 9200)" in output
    [command] = re.findall(f"'swarmpy ({advice} .*?)'", output)
    assert await swarmpy(rig, *command.split()) == 0
    assert (await deploy(text=CLOUD))[0] == 0
    assert published(rig) == expected


async def test_the_dependencies_of_a_run_do_not_make_a_stack_deployed(rig, deploy, tmp_path):
    text = CLOUD.replace("}}", "}, shell: {image: 'app:1', depends_on: [web], profiles: [tools]}}")
    (tmp_path / "run.yaml").write_text(text)
    flags = ParsedArgs(("run",), f"unix://{rig.socket}")
    flags.args, flags.values = ["shop"], {"compose-file": [str(tmp_path / "run.yaml")]}
    await asyncio.to_thread(add_temporary, flags, "shell")
    assert rig.control.current.service_named("shop_web")
    code, output = await deploy(text=text)
    assert (code, "neither a port nor a route" in output) == (1, True)


@pytest.mark.parametrize(
    "files",
    [
        [CLOUD.replace("9200:9200", "127.0.0.1:9200:9200")],
        [CLOUD.replace("'9200:9200'", "'9200:9200', '80:80'")],
        [CLOUD.replace("ports", "x-routes: ['a.test,port=9200'], ports")],
        [CLOUD.replace("}}", "}, front: {image: 'app:1', network_mode: host}}")],
        [CLOUD.replace("'9200:9200'", ""), CLOUD],
    ],
)
async def test_no_other_stack_stops_for_its_ports(deploy, files):
    for text in files:
        code, output = await deploy(text=text)
        assert code == 0, output
