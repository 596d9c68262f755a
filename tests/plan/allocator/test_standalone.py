"""Standalone containers: attachment, service discovery and cleanup."""

import pytest

from swarmpy.model.commands import AttachContainer, DetachContainer, LeaveCluster, RemoveNetwork
from swarmpy.model.errors import ClusterError, FailedPrecondition, InvalidArgument, NotFound, PermissionDenied
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.network.tables import Endpoint, NetworkTable
from swarmpy.model.objects import Attachment, StandaloneContainer
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.agent.network import attachments as p
from swarmpy.plan.agent.network.endpoints import ALIASES_OPTION, OPTION_PREFIX
from swarmpy.plan.network import tables
from swarmpy.sim.checkers.invariants import check
from swarmpy.state import serialization
from tests.plan.harness import PlanHarness, make_node, spec


def make_harness() -> PlanHarness:
    made = PlanHarness(make_node("w1"), make_node("w2"))
    made.create_network("front", Attachable=True)
    made.create_network("small", Attachable=True, IPAM={"Config": [{"Subnet": "10.9.0.0/30"}]})
    made.create_network("closed")
    return made


def submit(found: PlanHarness, command: object) -> None:
    changes, _ = admit(found.now, found.state, command, {})
    found.put(*changes)
    found.plan()
    assert check(found.state) == []


def attach(
    found: PlanHarness, key: str, *names: str, on: str = "w1", ip: tuple[str, ...] = (), **more: str
) -> StandaloneContainer:
    places = tuple(Attachment(network_id=f"network-{name}", addresses=ip) for name in names)
    submit(found, AttachContainer(id=key, node=f"node-{on}", networks=places, **more))
    return found.state.standalone_containers[key]


def test_container_gets_an_address_and_is_visible_on_both_nodes():
    found = make_harness()
    service = found.create(spec("web", 1, template={"Networks": [{"Target": "network-front"}]}))
    standalone = attach(found, "g", "front", on="w2", name="box", container_id="c" * 64)
    held = [found.state.services[service].vips[0].address, found.live(service)[0].networks[0].addresses[0]]
    assert standalone.networks[0].addresses[0] not in held
    table = tables.build_table(found.state, found.state.networks["network-front"])
    (end,) = [endpoint for endpoint in table.endpoints if endpoint.id == "g"]
    assert (end.name, end.hostname, end.service_id, end.serving) == ("box", "c" * 12, "", False)
    assert "network-front" in tables.node_networks(found.state, "node-w2")
    assert serialization.load(serialization.save(found.state)).standalones_in("network-front") == {
        "g": standalone
    }


def test_last_address_is_allocated_once_and_freed_on_detach():
    found = make_harness()
    attach(found, "g1", "small")
    with pytest.raises(FailedPrecondition, match="no address is free in network small"):
        attach(found, "g2", "front", "small")
    assert "g2" not in found.state.standalone_containers, "attachment is all or nothing"
    submit(found, DetachContainer(id="g1", node="node-w1"))
    assert attach(found, "g2", "front", "small").networks[1].addresses == ("10.9.0.2/30",)


def test_attach_and_detach_are_idempotent_and_per_network():
    found = make_harness()
    first = attach(found, "g", "front", name="box")
    assert attach(found, "g", "front").networks == first.networks
    before = found.state.version
    attach(found, "g", "front", name="box")
    assert found.state.standalone_containers["g"] == first
    assert found.state.version <= before + 1
    assert len(attach(found, "g", "small").networks) == 2
    submit(found, DetachContainer(id="g", node="node-w1", networks=("network-small",)))
    assert found.state.standalone_containers["g"].networks == first.networks
    assert not found.state.standalones_in("network-small")
    submit(found, DetachContainer(id="g", node="node-w1", networks=("network-front",)))
    assert not found.state.standalone_containers.rows
    submit(found, DetachContainer(id="g", node="node-w1"))


@pytest.mark.parametrize("called", ["front", "network-front", "network-f"])
def test_network_references_are_resolved(called: str):
    found = make_harness()
    submit(found, AttachContainer(id="g", node="node-w1", networks=(Attachment(network_id=called),)))
    assert [network.network_id for network in found.state.standalone_containers["g"].networks] == [
        "network-front"
    ]


def test_requested_address_is_granted_unless_in_use():
    found = make_harness()
    assert attach(found, "g1", "front", ip=("10.0.1.77",)).networks[0].addresses == ("10.0.1.77/24",)
    for address, kind, text in (
        ("10.0.1.77/24", FailedPrecondition, "Address already in use"),
        ("10.0.1.1", InvalidArgument, "it is reserved in network front"),
        ("10.0.1.255", InvalidArgument, "it is reserved in network front"),
        ("10.5.0.1", InvalidArgument, "does not belong to any of this network's subnets"),
        ("nonsense", InvalidArgument, "does not belong to any of this network's subnets"),
    ):
        with pytest.raises(kind, match=text):
            attach(found, "g2", "front", ip=(address,))


@pytest.mark.parametrize(
    ("command", "kind", "text"),
    [
        (AttachContainer(id="g2", node="node-w1", networks=(Attachment(network_id="network-closed"),)),
         PermissionDenied, "network closed not manually attachable"),
        (AttachContainer(id="g2", node="node-w1", networks=(Attachment(network_id="x"),)), NotFound,
         "network x not found"),
        (AttachContainer(id="g2", node="nobody"), NotFound, "node nobody not found"),
        (AttachContainer(id="g2", node="node-w1"), InvalidArgument, "no network specified"),
        (AttachContainer(id="", node="node-w1"), InvalidArgument, "invalid attachment ID"),
        (AttachContainer(id="g", node="node-w1", container_id="github.com"), InvalidArgument,
         "invalid container ID 'github.com'"),
        (AttachContainer(id="g", node="node-w2"), PermissionDenied, "belongs to another node"),
        (DetachContainer(id="g", node="node-w2"), PermissionDenied, "belongs to another node"),
        (RemoveNetwork(network="network-front"), FailedPrecondition, "in use by container box on node w1"),
    ],
)  # fmt: skip
def test_invalid_command_is_rejected(command: object, kind: type[ClusterError], text: str):
    found = make_harness()
    attach(found, "g", "front", name="box")
    with pytest.raises(kind, match=text):
        submit(found, command)


def test_attachments_of_lost_node_are_freed_for_pending_tasks():
    found = make_harness()
    attach(found, "g", "small")
    body = spec(
        "web", 1, template={"Networks": [{"Target": "network-small"}]}, EndpointSpec={"Mode": "dnsrr"}
    )
    service = found.create(body)
    assert "no address is free" in found.live(service)[0].status.err
    found.set_node("w1", state=NodeState.DOWN)
    found.advance(3600)
    assert "g" in found.state.standalone_containers, "it may come back"
    found.advance(23 * 3600)
    assert not found.state.standalone_containers.rows
    assert found.live(service)[0].networks[0].addresses == ("10.9.0.2/30",)
    attach(found, "g", "front", on="w2")
    submit(found, LeaveCluster(node="node-w2"))
    assert not found.state.standalone_containers.rows
    found.set_node("w1", state=NodeState.READY)
    attach(found, "g", "front")
    found.remove_node("w1")
    assert not found.state.standalone_containers.rows


# ---------------------------------------------------------------- agent reports


def observe(**options: str) -> p.ObservedStandalone | None:
    given = {
        OPTION_PREFIX + "task": "g",
        OPTION_PREFIX + "network": "n",
        OPTION_PREFIX + "addresses": "10.0.1.5/24",
    } | options
    return p.parse_standalone("c" * 64, "box", "box1", {"front": given})


def tables_with(*standalones: str, name: str = "box") -> dict[str, NetworkTable]:
    ends = tuple(
        Endpoint(
            id=standalone,
            name=name,
            hostname="box1",
            node_id="n1",
            vtep="v",
            mac="m",
            addresses=("10.0.1.5",),
        )
        for standalone in standalones
    )
    other = Endpoint(id="t", name="web.1.t", service_id="s", node_id="n1", vtep="v", mac="m", addresses=())
    far = Endpoint(id="f", name="far", node_id="n2", vtep="v", mac="m", addresses=())
    return {
        "n": NetworkTable(
            id="n", name="front", vni=1, mtu=1450, subnets=(), gateways=(), endpoints=(*ends, other, far)
        )
    }


def plan_attachments(
    tables_: dict[str, NetworkTable], *here: p.ObservedStandalone, **more
) -> p.AttachmentPlan:
    return p.plan(more.pop("now", 0.0), p.AttachmentState("n1", tables_, here, **more))


def test_attachment_without_container_is_released_unless_being_created():
    first = plan_attachments(tables_with("g"))
    assert (first.release, first.recheck_after) == ((), p.RELEASE_DELAY)
    later = plan_attachments(tables_with("g"), now=p.RELEASE_DELAY, missing_since=first.missing_since)
    assert later.release == (p.Release("g", ("n",)),)
    assert plan_attachments(tables_with("g"), now=99.0, expected=frozenset({"g"})).missing_since == {}
    one = observe()
    assert one is not None
    kept = plan_attachments(tables_with("g"), one, now=99.0, missing_since=first.missing_since)
    assert (kept.release, kept.register, kept.missing_since, kept.recheck_after) == ((), (), {}, None)


def test_unattached_or_renamed_container_is_reported_with_its_address():
    one = observe(**{ALIASES_OPTION: "a,b"})
    assert one is not None
    assert plan_attachments(tables_with(), one).register == (p.Register(one),)
    assert plan_attachments(tables_with("g", name="old"), one).register == (p.Register(one),)
    (place,) = one.attachments.values()
    assert (place.addresses, place.aliases) == (("10.0.1.5/24",), ("a", "b"))
    assert p.parse_standalone("c", "x", "x", {"bridge": {}}) is None
