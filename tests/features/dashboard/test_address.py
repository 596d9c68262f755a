"""The dashboard has its host to itself, and only managers get its key."""

import pytest
from msgspec.structs import replace

from swarmpy.features.routes.leader.certificate_feed import CertificateFeed
from swarmpy.features.routes.plan import certificates
from swarmpy.manager.dispatcher.table_cache import TableCache
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.labels.routes import Route
from swarmpy.model.lifecycle import Role
from swarmpy.plan.allocator.ports import route_ports
from swarmpy.plan.network import tables
from swarmpy.state.changes import Put
from tests.api.conftest import SPEC, rig
from tests.features.dashboard.hosted import HOST, set_dashboard
from tests.web.conftest import complete_upgrade
from tests.web.routed_services import add_routes

__all__ = ["rig"]


@pytest.fixture(autouse=True)
def _no_web_server(rig, monkeypatch):
    complete_upgrade(rig)
    monkeypatch.setattr("swarmpy.features.dashboard.api.supervisor.Supervisor._notice", lambda *_: None)


@pytest.mark.parametrize(
    "text", [f"{HOST}/ops", f"{HOST},tls=off", f"{HOST},tls=secret:a", "*.example.com", f"{HOST},port=80"]
)
async def test_only_one_whole_host_over_https_is_an_address(rig, text):
    status, reply = await set_dashboard(rig, text)
    assert (status, "use one host without a path" in reply["message"]) == (400, True)


async def test_no_route_has_the_host(rig):
    async def create(route):
        labels = {ROUTES_LABEL: f"{route},port=80"}
        return await rig.call("POST", "/services/create", SPEC | {"Name": "late", "Labels": labels})

    await add_routes(rig, "shop", "shop.example.com/api,port=80; *.example.com,port=80; *,port=80")
    status, reply = await set_dashboard(rig, "shop.example.com")
    assert (status, "service shop has a route" in reply["message"]) == (409, True)
    assert (await set_dashboard(rig, HOST))[0] == 200
    for route in (HOST, f"{HOST.upper()}./api", f"{HOST},after=shop"):
        status, reply = await create(route)
        assert (status, "is the host of the dashboard" in reply["message"]) == (409, True)
    assert (await create(f"a.{HOST}"))[0] == 201


async def test_it_needs_no_service_to_be_served(rig):
    await add_routes(rig, "gone", "gone.test,port=80")
    await rig.call("DELETE", "/services/gone")
    cache = TableCache(lambda: rig.control.current)
    assert not cache.on_all_nodes()
    assert (await set_dashboard(rig, f"{HOST},allow=10.0.0.0/8"))[0] == 200
    state = rig.control.current
    assert (route_ports(state), len(cache.on_all_nodes())) == ((80, 443), 1)
    assert tables.build_table(state, state.ingress_network()).routing.dashboard == f"{HOST},allow=10.0.0.0/8"


async def test_no_worker_gets_a_key_that_the_dashboard_uses(rig):
    class Session:
        def __init__(self, role):
            self.node_id = next(node.id for node in rig.control.current.nodes if node.role is role)

    def issue(item, key):
        rig.control.evolve([Put(replace(item, chain="chain ", key=key))])

    def sent(role):
        (message,) = CertificateFeed().messages(rig.control.current, Session(role))
        return message.pems

    await add_routes(rig, "former", f"{HOST},port=80,tls=internal")
    issue(certificates.needed(rig.control.current)[HOST], "the route's")
    await rig.call("DELETE", "/services/former")
    await set_dashboard(rig, f"{HOST},tls=internal")
    assert sent(Role.MANAGER) == {}, "the workers have had the route's"
    issue(certificates.needed_by(rig.control.current, None, Route(HOST, tls="internal")), "its own")
    assert (sent(Role.MANAGER), sent(Role.WORKER)) == ({HOST: "chain its own"}, {})

    await set_dashboard(rig, "")
    await add_routes(rig, "later", f"{HOST},port=80")
    assert "its own" not in str(sent(Role.WORKER))
