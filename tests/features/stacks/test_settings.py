"""`stack deploy`, `rollback`, `settings` and `rm` with a stack's settings, against an in-memory cluster."""

import asyncio
import re
import shlex

import pytest

from swarmpy.cli.main import main
from swarmpy.model.labels import routes
from tests.features.stacks.api_harness import finish
from tests.features.stacks.deploy_command import deploy

__all__ = ["deploy"]  # a fixture

PLAIN = "services: {web: {image: 'app:1', ports: ['8080:80'], environment: [KEY=1]}}"
LOCAL = "allow=10.0.0.0/8"


def routed(*texts, text=PLAIN):
    return text.replace("ports: ['8080:80']", f"x-routes: {[f'{one},port=80' for one in texts]}")


def label(rig, service="shop_web"):
    found = rig.control.current.service_named(service).view.routes
    return routes.format_routes(found).replace(",port=80", "")


@pytest.fixture
def run(rig, deploy, tmp_path, capfd):
    """Run a command in this process. With a `text`, it is `stack deploy` of that file."""

    async def run(*words, text=None, code=0):
        if text is not None:
            (file := tmp_path / "compose.yaml").write_text(text)
            words = ("stack", "deploy", "-d", "--resolve-image=never", "-c", str(file), *words, "shop")
        result = await asyncio.to_thread(main, ["-H", f"unix://{rig.socket}", *words])
        await finish(rig)
        output = "".join(capfd.readouterr())
        assert result == code, output
        return output

    return run


async def test_a_route_from_a_flag_stays_until_it_is_removed(rig, run):
    assert "+ service shop_web" in await run("--plan", "--route", "web=a.test", text=PLAIN)
    assert not rig.control.current.stack_settings.rows
    assert "its route replaces port 8080" in await run("--route", "web=a.test", text=PLAIN)
    await run("service", "update", "-d", "--route-add", "b.test,port=80", "shop_web")
    await run(text=PLAIN)
    releases = len(rig.control.current.releases)
    assert "is up to date" in await run(text=PLAIN)
    assert (label(rig), len(rig.control.current.releases)) == ("a.test; b.test", releases)
    assert "--route-rm a.test shop" in await run("stack", "settings", "shop")
    assert "a setting ends (route a.test)" in await run("--route-rm", "a.test", text=PLAIN)
    assert (label(rig), rig.control.current.service_named("shop_web").view.ports) == ("b.test", ())
    assert "Removing setting: route b.test,port=80" in await run("stack", "rm", "-d", "shop")
    assert not rig.control.current.stack_settings.rows


@pytest.mark.parametrize(
    ("flags", "error"),
    [
        (["--route", "a.test"], "write SERVICE=ROUTE"),
        (["--route", "web=https://a.test"], "has a scheme"),
        (["--route", "db=b.test"], "service shop_db, which the file does not have"),
        (["--route", "web=b.test", "--route", "web=b.test,tls=off"], "is given twice"),
        (["--route-rm", "b.test"], "it has: a.test"),
        (["--route-rm", "a.test"], "the file has the route a.test"),
    ],
)
async def test_a_bad_flag_changes_nothing(rig, run, flags, error):
    await run(text=routed("a.test"))
    before = rig.control.current.stack_settings["shop"]
    assert error in await run(*flags, text=routed("a.test"), code=1)
    assert (label(rig), rig.control.current.stack_settings["shop"]) == ("a.test", before)


async def test_a_new_route_cannot_name_a_service_that_is_not_in_the_release(run):
    await run(text=PLAIN)
    other = "services: {other: {image: 'app:1'}}"
    assert "the file does not have" in await run("--route", "web=a.test", text=other, code=1)


@pytest.mark.parametrize("remedy", [["--prune"], ["--route-rm", "b.test"]])
async def test_a_host_is_not_taken_away_unasked(rig, run, remedy):
    await run(text=routed("a.test", "b.test", "b.test/api"))
    assert "would take a.test, b.test, b.test/api offline" in await run(text=PLAIN, code=1)
    await run(text=routed("c.test", "b.test"))
    assert "add --route-rm b.test" in await run(text=routed("c.test"), code=1)
    assert "brings it back" in await run(*remedy, text=routed("c.test"))
    assert label(rig) == "c.test"


async def test_a_files_protection_stays_until_the_advice_is_followed(rig, run):
    await run(text=routed("a.test"))
    await run(text=routed("a.test", f"a.test/admin,{LOCAL}").replace("KEY=1", "KEY=2"))
    output = await run("stack", "rollback", "-d", "shop")
    assert "the rollback returns KEY to an earlier value" in output
    assert "lifts it" in output
    await run("service", "rollback", "-d", "shop_web")
    [advice] = re.findall("'swarmpy (.*)' lifts it", await run(text=routed("a.test")))
    assert label(rig) == f"a.test; a.test/admin,{LOCAL}"
    await run(*shlex.split(advice), "-d")
    await run("stack", "rollback", "-d", "--to", "2", "shop")
    assert label(rig) == "a.test; a.test/admin"


async def test_only_a_flag_lifts_what_a_flag_has_protected(rig, run):
    await run(text=routed("a.test,deny=192.0.2.1"))
    await run("service", "update", "-d", "--route-add", f"a.test,{LOCAL},deny=192.0.2.2", "shop_web")
    await run(text=routed("a.test,allow=all,deny=none", "a.test/new"))
    assert label(rig) == f"a.test,{LOCAL},deny=192.0.2.2/32; a.test/new,{LOCAL},deny=192.0.2.2/32"
    bare = f"{routes.LABEL}=a.test,port=80"
    assert "keeps its allow" in await run("service", "update", "-d", "--label-add", bare, "shop_web")
    await run("--route-rm", "a.test", text=routed("a.test,allow=10.1.0.0/16,deny=none"))
    assert label(rig) == "a.test,allow=10.1.0.0/16"


async def test_a_new_value_that_a_flag_outranks_is_named_and_the_advice_works(rig, run):
    await run(text=routed("a.test"))
    await run("service", "update", "-d", "--route-add", "a.test,allow=10.1.0.0/16", "shop_web")
    text = routed(f"a.test,{LOCAL}")
    [advice] = re.findall("has no effect.* 'swarmpy stack deploy (.*) shop'", await run(text=text))
    assert "no effect" not in await run(*advice.split(), text=text)
    assert label(rig) == f"a.test,{LOCAL}"


@pytest.mark.parametrize("port", [80, 8080])
async def test_a_rollback_to_before_the_route_keeps_it_and_reopens_no_port(rig, run, port):
    await run(text=PLAIN.replace("8080", str(port)))
    await run(text=PLAIN.replace("ports: ['8080:80']", "expose: [80]").replace("app:1", "app:2"))
    await run("service", "update", "-d", "--route-add", f"a.test,port=80,{LOCAL}", "shop_web")
    assert f"port {port} is not published" in await run("stack", "rollback", "-d", "shop")
    view = rig.control.current.service_named("shop_web").view
    assert (view.task_template.container.image, view.ports, label(rig)) == ("app:1", (), f"a.test,{LOCAL}")


@pytest.mark.parametrize("port", [80, 443])
async def test_no_grant_is_advised_for_a_port_of_the_routes(run, port):
    output = await run("--route", "web=a.test", text=PLAIN.replace("8080", str(port)))
    assert f"port {port} is not published, as the routes answer there" in output
    assert "grant add" not in output


async def test_a_route_keeps_the_port_from_its_file_in_a_rollback_to_before_it(rig, run):
    await run(text=PLAIN.replace("ports: ['8080:80']", "expose: [80]"))
    await run("--route", "web=a.test", text=PLAIN.replace("app:1", "app:2"))
    await run("stack", "rollback", "-d", "shop")
    assert [route.port for route in rig.control.current.service_named("shop_web").view.routes] == [80]


async def test_a_file_may_leave_a_path_open_below_its_own_protection(rig, run):
    await run(text=routed(f"a.test,{LOCAL}"))
    await run(text=routed(f"a.test,{LOCAL}", "a.test/hook"))
    assert label(rig) == f"a.test,{LOCAL}; a.test/hook"


async def test_a_flags_route_survives_a_renamed_service_and_its_rollback(rig, run):
    await run("--route", "web=a.test", text=PLAIN)
    renamed = PLAIN.replace("web:", "app:")
    assert "--route SERVICE=a.test" in await run("--prune", text=renamed, code=1)
    await run("--prune", "--route", "app=a.test", text=renamed)
    assert label(rig, "shop_app") == "a.test"
    await run("stack", "rollback", "-d", "shop")
    assert (label(rig), rig.control.current.service_named("shop_app")) == ("a.test", None)


async def test_a_rollback_leaves_the_only_service_of_a_flags_route(rig, run):
    await run(text=PLAIN)
    await run("--route", "api=a.test,port=80", text=PLAIN.replace("{web:", "{api: {image: 'api:1'}, web:"))
    assert "a flag gave it the route a.test" in await run("stack", "rollback", "-d", "shop")
    assert label(rig, "shop_api") == "a.test"


async def test_a_route_outside_any_stack_has_no_settings(rig, run):
    await run(
        "service", "create", "-d", "--no-resolve-image", "--name=web", "--route=a.test,port=80", "app:1"
    )
    await run("service", "update", "-d", "--route-add", f"a.test,{LOCAL}", "web")
    await run("service", "rollback", "-d", "web")
    assert (label(rig, "web"), len(rig.control.current.stack_settings)) == ("a.test", 0)


@pytest.mark.parametrize("granted", [False, True])
async def test_a_service_rollback_reopens_no_port_that_bypasses_a_protection(rig, run, granted):
    await run(text=PLAIN.replace("'8080:80'", "'8080:80', '2222:22'"))
    change = ("--route-add", f"a.test,port=80,{LOCAL}", "--publish-rm", "80", "--publish-rm", "22")
    await run("service", "update", "-d", *change, "shop_web")
    if granted:
        await run("grant", "add", "shop", "port=8080")
    output = await run("service", "rollback", "-d", "shop_web")
    ports = {port.published_port for port in rig.control.current.service_named("shop_web").view.ports}
    assert (ports, label(rig)) == ({2222, 8080} if granted else {2222}, f"a.test,{LOCAL}")
    assert ("port 8080 is not published" in output) != granted


async def test_a_route_for_a_service_that_publishes_port_80_names_the_way_on(rig, run):
    text = PLAIN.replace("8080:80", "80:8000")
    await run(text=text)
    output = await run("--route", "web=a.test", text=text, code=1)
    [advice] = re.findall("'swarmpy (service update .*?)'", " ".join(output.split()))
    await run(*advice.split(), "-d")
    await run("--route", "web=a.test", text=text)
    assert [route.port for route in rig.control.current.service_named("shop_web").view.routes] == [8000]
