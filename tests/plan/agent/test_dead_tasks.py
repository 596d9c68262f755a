"""Which remote containers count as dead."""

import pytest
from msgspec.structs import replace

from swarmpy.model.network.tables import Endpoint, NetworkTable
from swarmpy.plan.agent.network.dead_tasks import judge
from swarmpy.plan.agent.network.probes import DetectorState, Peer


def task(name, node, *, serving=True, service="db", address=None):
    addresses = (address or name,)
    return Endpoint(
        id=name,
        name=name,
        service_id=service,
        node_id=node,
        vtep=node,
        mac="",
        addresses=addresses,
        serving=serving,
    )


def table(*endpoints):
    return NetworkTable(
        id="n", name="n", vni=1, mtu=1450, subnets=(), gateways=(), peers=("a", "b", "c"), endpoints=endpoints
    )


OLD, GIVEN_UP, NEW = task("old", "b"), task("old", "b", serving=False), task("new", "c")


@pytest.mark.parametrize(
    ("steps", "dead"),
    [
        pytest.param([("b", OLD), ("b", GIVEN_UP), ("b", GIVEN_UP, NEW)], {"old"}, id="failover"),
        pytest.param(
            [("", replace(GIVEN_UP, fenced=True), NEW)], {"old"}, id="fenced on a node that answers"
        ),
        pytest.param([("b", GIVEN_UP), ("", GIVEN_UP), ("", task("new", "b"))], {"old"}, id="reboot"),
        pytest.param([("b", OLD), ("", NEW)], {"old"}, id="reboot before the node is down"),
        pytest.param([("b", task("old", "b", serving=False, service="")), ("",)], {"old"}, id="standalone"),
        pytest.param([("b", OLD, NEW)], set(), id="the leader still reaches it"),
        pytest.param([("b", GIVEN_UP)], set(), id="only its daemon may be stopped"),
        pytest.param([("", GIVEN_UP, NEW), ("", NEW)], set(), id="draining"),
        pytest.param([("b", OLD), ("", OLD), ("", NEW)], set(), id="it served again"),
        pytest.param([("b", GIVEN_UP), ("", task("new", "c", address="old"))], set(), id="address reused"),
    ],
)
def test_dead_addresses(steps, dead):
    suspects, found = {}, []
    for silent, *endpoints in steps:
        suspects, addresses = judge(table(*endpoints), set(silent), suspects)
        found.append(addresses)
    assert found == [set()] * (len(steps) - 1) + [dead]


def test_only_a_peer_that_has_replied_is_silent_and_stalls_do_not_count():
    state = DetectorState({"a": Peer(last_reply=0), "b": Peer(last_reply=1), "never": Peer()}, skew=10)
    assert state.silent(10 + 3) == {"a"}
