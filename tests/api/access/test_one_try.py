"""One refusal lists all that a stack lacks, and following its advice is enough."""

import shlex

import pytest

from swarmpy.model import grants
from tests.api.access.conftest import Team

PROJECT = """
services:
  web:
    image: nginx
    container_name: web
    x-routes: ["shop.example.com,port=80"]
    ports: ["8000:81"]
    networks: [back]
    secrets: [key]
  db:
    image: postgres:16
    ports: ["15432:5432"]
    ulimits: {memlock: -1}
    cap_add: [SYS_NICE]
    volumes: ["data:/data"]
  proxy:
    image: caddy
    ports: ["443:443"]
networks: {back: {name: back, ipam: {config: [subnet: 10.9.0.0/24]}}}
volumes: {data: {name: billing_data}}
secrets: {key: {external: true, name: shop_key}}
"""


async def test_the_second_try_succeeds(team: Team) -> None:
    code, output = await team.deploy_file("swarmpy", team.ci, PROJECT)
    assert code == 1
    for advice in (
        "another stack's data",
        "secret create shop_key",
        "`x-routes`",
    ):
        assert advice in output
    assert "compose.yaml:11: service shop_db: " in output
    [command] = [line.partition(": swarmpy ")[2] for line in output.splitlines() if "grant add" in line]
    assert sorted(shlex.split(command)[3:]) == [
        *("capability=SYS_NICE", "host=shop.example.com", "network=back"),
        *("subnet=10.9.0.0/24", "ulimit=memlock"),
    ]
    await team.run("swarmpy", team.admin, *shlex.split(command), "port=8000")
    await team.ci.call("POST", "/secrets/create", {"Name": "shop_key", "Data": "eA=="})
    fixed = PROJECT.replace('"443:443"', "").replace("name: billing_data", "")
    code, output = await team.deploy_file("swarmpy", team.ci, fixed)
    assert code == 0, output
    assert "port 15432 is not published, as it would expose PostgreSQL" in output


async def test_a_debuggers_port_alone_gets_no_command(team: Team) -> None:
    _, output = await team.deploy_file("swarmpy", team.ci, "services: {db: {image: a, ports: ['9229:9229']}}")
    assert "debugger on the internet" in output
    assert "grant add" not in output


async def test_grants_are_checked_before_the_build_and_a_local_name_needs_none(team: Team) -> None:
    (path := team.directory / "compose.yaml").write_text(
        "services: {a: {build: ., image: backend, ports: ['81:81']}, b: {build: ., image: acme/b}}"
    )
    _, output = await team.run("swarmpy", team.ci, "stack", "deploy", "--build", "-c", str(path), "shop")
    assert "grant add shop push=acme/b\n" in output


async def test_a_route_from_a_flag_is_not_blamed_on_the_file(team: Team) -> None:
    (path := team.directory / "compose.yaml").write_text("services: {a: {image: a}}")
    route = "--route=a=a.test,port=80"
    _, output = await team.run("swarmpy", team.ci, "stack", "deploy", route, "-c", str(path), "shop")
    assert "`--route` needs the grant" in output


async def test_a_long_list_names_its_limit(team: Team) -> None:
    _, output = await team.deploy_file(
        "swarmpy", team.ci, "services: {a: {image: a, ports: ['101-145:101-145']}}"
    )
    assert "and 5 more: only 40 are listed" in output


@pytest.mark.parametrize("kind", grants.KINDS)
def test_every_grant_says_what_it_opens(kind: str) -> None:
    assert grants.effect_of(grants.Grant(kind, "1"))


async def test_all_missing_variables_and_files_are_named(team: Team) -> None:
    text = """
services:
  web:
    image: ${NO_IMAGE?}
    x-routes: ["api.${NO_DOMAIN?},port=${NO_PORT?}"]
    environment: ["A=${NO_DOMAIN?}"]
    env_file: [one.env, two.env]
    secrets: [a, b]
secrets: {a: {file: a.txt}, b: {environment: NO_KEY}}
"""
    before = team.state
    code, output = await team.deploy_file("swarmpy", team.admin, text)
    names = ("NO_IMAGE", "NO_DOMAIN", "NO_PORT", "one.env", "two.env", "a.txt", "NO_KEY")
    assert all(name in line for name, line in zip(names, output.splitlines(), strict=True))
    assert (code, team.state is before) == (1, True)


async def test_taking_over_an_admins_stack_names_the_grants_of_the_services_that_change(team: Team) -> None:
    text = """
services:
  a: {image: "app:1", cap_add: [SYS_NICE]}
  b: {image: "app:1", cap_add: [IPC_LOCK]}
  unchanged: {image: tool, cap_add: [SYS_ADMIN]}
"""
    await team.deploy_file("swarmpy", team.admin, text)
    _, output = await team.deploy_file("swarmpy", team.ci, text.replace("app:1", "app:2"))
    assert "grant add shop capability=SYS_NICE capability=IPC_LOCK\n" in output


async def test_the_saved_logs_of_another_stack_are_hidden(team: Team) -> None:
    status, _ = await team.ci.call("GET", "/swarmpy/v1/stacks/billing/releases/1/logs")
    assert status == 403


async def test_a_starters_own_proxy_is_not_advised_to_become_root(team: Team) -> None:
    text = """
services:
  web: {image: app, x-routes: ["shop.example.com,port=80"]}
  proxy: {image: traefik, volumes: ["/var/run/docker.sock:/var/run/docker.sock"]}
"""
    _, output = await team.deploy_file("swarmpy", team.ci, text)
    assert "grant add shop host=shop.example.com\n" in output
    assert "`profiles: [local]`" in output
    await team.run("swarmpy", team.admin, "grant", "add", "shop", "host=shop.example.com")
    labelled = text.replace("traefik,", "traefik, labels: [io.swarmpy.docker-socket=read-only],")
    _, output = await team.deploy_file("swarmpy", team.ci, labelled)
    assert "grant add shop docker-socket\n" in output
    _, output = await team.deploy_file("swarmpy", team.ci, text.replace('sock"]', 'sock:ro"]'))
    assert "grant add shop docker-socket\n" in output
    code, output = await team.deploy_file(
        "swarmpy", team.ci, text.replace("traefik,", "traefik, profiles: [local],")
    )
    assert code == 0, output
