"""Task hostnames in network tables must match `hostname` in the container, so that it resolves."""

from typing import Any

from msgspec.structs import replace

from swarmpy.plan.network import tables
from swarmpy.state.changes import Put
from tests.plan.harness import PlanHarness, make_node, spec


def hostnames_by_node(found: PlanHarness) -> dict[str, str]:
    """Return the hostnames by node."""
    table = tables.build_table(found.state, found.state.networks["network-front"])
    return {endpoint.node_id: endpoint.hostname for endpoint in table.endpoints}


def make_harness(container: dict[str, Any]) -> PlanHarness:
    made = PlanHarness(make_node("w1"), make_node("w2"))
    made.create_network("front")
    template = {"ContainerSpec": {"Image": "app:1", **container}, "Networks": [{"Target": "network-front"}]}
    made.create(spec("web", None, template=template, Labels={"team": "blue"}))
    return made


def test_hostname_template_is_expanded() -> None:
    made = make_harness({"Hostname": '{{.Service.Name}}-{{.Node.Hostname}}-{{index .Service.Labels "team"}}'})
    assert hostnames_by_node(made) == {"node-w1": "web-w1-blue", "node-w2": "web-w2-blue"}


def test_default_hostname_is_short_container_id() -> None:
    made = make_harness({})
    assert set(hostnames_by_node(made).values()) == {""}
    made.run_agents()
    for task in made.live("service-web"):
        made.put(Put(replace(task, status=replace(task.status, container_id=task.node_id[-1] * 64))))
    assert hostnames_by_node(made) == {"node-w1": "1" * 12, "node-w2": "2" * 12}
