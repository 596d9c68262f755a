"""Advice is true, and works when it is followed."""

import asyncio
import json
import re

import pytest

from swarmpy.sim.fakes.containers import Behaviour
from tests.transcripts.terminal import run

DEPLOY = "swarmpy stack deploy -c compose.yaml blog"
HASH = "$6$salt$" + "a" * 86


def write(terminal, others=(), **web):
    defaults = {"image": "web:1", "volumes": ["data:/data"], "x-routes": ["blog.test,port=80,tls=off"]}
    services = {"web": defaults | web} | {name: {"image": f"{name}:1"} for name in others}
    (terminal.folder / "compose.yaml").write_text(
        json.dumps({"services": services, "volumes": {"data": None}})
    )


def test_no_restore_is_advised_from_a_copy_on_a_dead_node(tmp_path):
    async def script(terminal):
        on_worker = {"placement": {"constraints": ["node.role==worker"]}}
        for image in ("web:1", "web:2"):
            write(terminal, image=image, deploy=on_worker)
            await terminal.type(DEPLOY)
        assert "swarmpy service restore blog_web" in await terminal.type("swarmpy explain blog_web")
        terminal.sim.machines["w1"].auto_restart = False
        terminal.sim.machines["w1"].kill(power=True)
        await asyncio.sleep(60)
        text = await terminal.type("swarmpy status blog_web", 1)
        assert "a copy of volume blog_data is out of reach, on node w1" in text
        assert "service restore" not in text

    run(tmp_path, script, workers=1)


def test_the_command_in_a_refusal_to_scale_works(tmp_path):
    async def script(terminal):
        write(terminal)
        await terminal.type(DEPLOY)
        refusal = await terminal.type("swarmpy service scale blog_web=2", 1)
        assert "2 out of 2 tasks" in await terminal.type(
            re.search("'(swarmpy .*)'", refusal.partition(", and")[0])[1]
        )

    run(tmp_path, script)


def test_a_volume_is_removed_once_its_task_has_stopped(tmp_path):
    async def script(terminal):
        terminal.sim.machines["m1"].dockerd.behaviour = lambda _: Behaviour(stop_time=(8.0, 8.0))
        await terminal.type("swarmpy service create --name db --mount src=data,dst=/data db:1")
        assert "remove the service" in await terminal.type("swarmpy volume rm --force data", 1)
        await terminal.type("swarmpy service rm db")
        await terminal.type("swarmpy volume rm --force data")

    run(tmp_path, script)


def test_a_restore_names_only_the_changes_that_have_lasted(tmp_path):
    async def script(terminal):
        write(terminal)
        await terminal.type(DEPLOY)
        await terminal.type("swarmpy snapshot create")
        write(terminal, environment={"STATUS": "500"})
        await terminal.type(DEPLOY, 1)
        await terminal.type("swarmpy service update --limit-memory 1G blog_web")
        await terminal.type("swarmpy service update --env-add PASSWORD=new blog_web")
        text = await terminal.type("swarmpy snapshot restore --overwrite blog_data")
        assert re.findall(r"release (\d) .* changed (.*) of service", text) == [("4", "PASSWORD")]

    run(tmp_path, script)


def test_the_timeline_shows_a_removal_as_one(tmp_path):
    async def script(terminal):
        write(terminal, others=("cron", "mail"))
        await terminal.type(DEPLOY)
        await terminal.type("swarmpy service rm blog_mail")
        await asyncio.sleep(40)
        assert "release 2 removed blog_mail" in await terminal.type("swarmpy explain --since 1h blog")
        await terminal.type("swarmpy stack rm blog")
        await asyncio.sleep(40)
        text = await terminal.type("swarmpy explain --since 1h")
        assert "stack was removed" in text
        assert not re.search("release [23] (succeeded|began)", text)

    run(tmp_path, script)


def test_a_bound_file_is_no_volume(tmp_path):
    async def script(terminal):
        write(terminal, volumes=["data:/data", "/etc/php.ini:/usr/local/etc/php/php.ini"])
        first = await terminal.type(DEPLOY)
        assert "because it may write to /etc/php.ini" in first
        assert "php.ini" not in await terminal.type(DEPLOY)

    run(tmp_path, script, workers=1)


@pytest.mark.parametrize(
    "flag",
    [
        f"--route 'a.test,basic-auth=ann:{HASH},port=x'",
        f"--route 'a.test,ann:{HASH}'",
        f"--route 'https://a.test;basic-auth=ann:{HASH}'",
        "--route a.test,basic-auth=ann:aaaaaaaa",
        f"--label 'io.swarmpy.routes=a.test,basic-auth=ann:{HASH},port=x'",
    ],
)
def test_an_error_in_a_route_shows_no_password(tmp_path, flag):
    async def script(terminal):
        text = await terminal.type(f"swarmpy service create --name web {flag} web:1", None)
        assert ("invalid" in text, "aaaa" in text, "salt" in text) == (True, False, False), text

    run(tmp_path, script)


def test_status_takes_a_service_outside_a_stack(tmp_path):
    async def script(terminal):
        await terminal.type("swarmpy service create -d --name good web:1")
        await terminal.type("swarmpy service create -d --name bad web:crash")
        await asyncio.sleep(40)
        assert "All is well with good" in await terminal.type("swarmpy status good")
        assert "| Fatal error" in await terminal.type("swarmpy status bad", 1)

    run(tmp_path, script)
