"""`docker stack deploy` opens no known database, with the real docker CLI against an in-memory cluster."""

import json
import re

import pytest

from swarmpy.manager.dispatcher.session import build_assignment
from swarmpy.manager.dispatcher.table_cache import TableCache
from swarmpy.model.specs import endpoint_view
from tests.api.clients import docker
from tests.cli.in_thread import run_in_thread
from tests.features.stacks.api_harness import finish, stack
from tests.web.conftest import complete_upgrade

pytestmark = pytest.mark.docker_cli
LOCAL, OPEN = "127.0.0.1", ""


class Shop:
    """The stack `shop`. Its tables come from one cache, as on a leader."""

    def __init__(self, rig, path):
        self.rig = rig
        self.path = path
        self._tables = TableCache(lambda: rig.control.current)

    async def deploy(self, image, *ports, name="db"):
        self.path.write_text(json.dumps({"services": {name: {"image": image, "ports": ports}}}))
        words = ("stack", "deploy", "-d", "--prune", "--resolve-image", "never", "-c", str(self.path), "shop")
        return await docker(self.rig, *words)

    async def swarmpy(self, command):
        result = await run_in_thread("-H", f"unix://{self.rig.socket}", *command.split())
        assert result.code == 0, result.err

    def hosts(self):
        """Return the addresses of the ports in the routing mesh, and then of those in host mode."""
        state = self.rig.control.current
        found = [port.host for port in self._tables.get(state.ingress_network().id).ports]
        for service in state.services:
            task = max(state.tasks_of(service.id), key=lambda one: one.spec_version)
            ports = endpoint_view(build_assignment(task, service, state).endpoint).ports
            found += [port.host_ip for port in ports if port.publish_mode == "host"]
        return found


@pytest.fixture
async def shop(rig, tmp_path):
    complete_upgrade(rig)
    if rig.control.current.ingress_network() is None:
        await docker(rig, "network", "create", "-d", "overlay", "--ingress", "ingress")
    return Shop(rig, tmp_path / "compose.json")


@pytest.mark.parametrize(
    "port", ["127.0.0.1:5432:5432", "8080:80", "5432", {"target": 5432, "published": 5432, "mode": "host"}]
)
async def test_a_new_port_of_a_database_is_local_until_the_advice_is_followed(shop, port):
    await shop.deploy("postgres:17", port)
    assert shop.hosts() == [LOCAL]
    assert not any(one.host_ip for one in shop.rig.control.current.service_named("shop_db").view.ports)
    output = await shop.deploy("postgres:17", port)
    assert shop.hosts() == [LOCAL]
    assert "as it would expose PostgreSQL" in output
    await shop.swarmpy(re.search("'swarmpy (grant .*?)'", output)[1])
    assert shop.hosts() == [OPEN]
    assert "expose" not in await shop.deploy("postgres:17", port)


async def test_the_image_decides_and_an_open_port_stays_open(shop):
    await shop.deploy("app:1", "5432:5432")
    assert shop.hosts() == [OPEN]
    await shop.deploy("postgres:17", "5432:5432", "5433:5432")
    assert shop.hosts() == [OPEN, LOCAL]
    await docker(shop.rig, "service", "update", "-d", "--publish-add", "5434:5432", "shop_db")
    assert shop.hosts() == [OPEN, LOCAL, OPEN]


async def test_no_rollback_rename_or_other_cli_opens_it(shop):
    await shop.deploy("postgres:17", "5432:5432")
    await shop.deploy("postgres:17")
    await docker(shop.rig, "service", "rollback", "-d", "shop_db")
    assert shop.hosts() == [LOCAL]
    await shop.deploy("postgres:17", "5432:5432", name="store")
    await finish(shop.rig)
    assert shop.hosts() == [LOCAL]
    shop.path.write_text(
        json.dumps({"services": {"third": {"image": "postgres:17", "ports": ["5432:5432"]}}})
    )
    flags = ("-d", "--prune", "--resolve-image", "never")
    assert (await stack(shop.rig, "deploy", *flags, "-c", str(shop.path), "shop"))[0] == 0
    await finish(shop.rig)
    assert shop.hosts() == []
    code, output = await stack(shop.rig, "rollback", "-d", "shop")
    assert code == 0, output
    await finish(shop.rig)
    assert shop.hosts() == [LOCAL]
