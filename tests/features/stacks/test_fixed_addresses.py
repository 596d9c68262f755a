"""`ipv4_address` and `ipv6_address`, from the file to the network table."""

import json
import random

import msgspec
import pytest
from msgspec.structs import replace

from swarmpy import compose
from swarmpy.features.oneoff.plan.admission import build_task
from swarmpy.features.stacks.plan import access, deploy
from swarmpy.features.stacks.plan.copies import references
from swarmpy.model import commands as c
from swarmpy.model.errors import ClusterError
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.network import fixed
from swarmpy.model.objects import Attachment, StackGrants, User
from swarmpy.plan import levels
from swarmpy.plan.agent.network import dead_tasks
from swarmpy.plan.agent.network.endpoints import LocalNetwork, build_connection
from swarmpy.plan.network.tables import build_table
from swarmpy.sim.checkers.invariants.network import addresses_unique
from swarmpy.state.changes import Put
from tests.features.stacks.harness import StackHarness, node

DEPLOYER = User(id="ci", name="ci", role="deployer", stacks=("s",))
LAN = {"ipam": {"config": [{"subnet": "10.9.0.0/24"}]}}
A, B = "10.9.0.2", "10.9.0.3"


def at(address, **keys):
    return {"networks": {"lan": {"ipv6_address" if ":" in address else "ipv4_address": address}}} | keys


ANY = {"networks": ["lan"]}


class Stage(StackHarness):
    def __init__(self, folder, *nodes):
        super().__init__(*nodes)
        self.file = folder / "compose.json"
        self.plan()

    def load(self, services, lan=LAN):
        services = {name: {"image": "app:1"} | body for name, body in services.items()}
        self.file.write_text(json.dumps({"services": services, "networks": {"lan": lan}}))
        return compose.convert(compose.load([str(self.file)], environ={}), "s")

    def up(self, services, lan=LAN, *, ignoring=False, settle=True, user=None, **fields):
        """Deploy the file, with `ignoring` as Docker's CLI does."""
        loaded = self.load(services, lan)
        optional = msgspec.convert(loaded.optional, dict[str, deploy.OptionalKeys])
        if ignoring:
            optional = {}
            for one in (one for spec in loaded.services for one in spec["TaskTemplate"]["Networks"]):
                fixed.remove(one)
            for network in loaded.networks:
                network["Labels"].pop(fixed.RESERVED_LABEL, None)
        specs = tuple((json.dumps(spec), "") for spec in loaded.services)
        networks = tuple(map(json.dumps, loaded.networks))
        stack = deploy.Stack("s", networks, (), specs, optional=optional, user=user, **fields)
        steps = self.steps(access.prepare(self.state, user, stack) if user else stack)
        for step in (step for step in steps if step.command):
            self.submit(step.command)
            if step.awaits_tasks:
                self.settle()
        if settle:
            self.settle()
        assert not list(addresses_unique(self.state))
        return steps

    def table(self):
        (network,) = (one for one in self.state.networks if not one.view.ingress)
        return build_table(self.state, network)

    def reached(self, address):
        """Return the one task that the table leads to."""
        (endpoint,) = (one for one in self.table().endpoints if address in one.addresses)
        return self.state.tasks[endpoint.id]

    def owners(self, *addresses):
        return [self.reached(address).service_name for address in addresses]


@pytest.fixture
def stage(tmp_path):
    return Stage(tmp_path)


def test_services_that_are_created_earlier_leave_the_addresses_free(stage):
    stage.up({"a": ANY | {"deploy": {"replicas": 3}}, "y": at(B, profiles=["later"]), "z": at(A)})
    steps = stage.up({"a": ANY | {"deploy": {"replicas": 3}}, "y": at(B), "z": at(A)})
    assert stage.owners(A, B) == ["s_z", "s_y"]
    assert not any(step.remaining or step.restarts for step in steps)


def test_an_address_stays_reserved_without_a_task_and_for_a_rollback(stage):
    small = {"ipam": {"config": [{"subnet": "10.9.0.0/28"}]}}
    dnsrr = {"endpoint_mode": "dnsrr"}
    stage.up({"a": ANY}, small)
    stage.up({"a": ANY, "z": at("10.9.0.9", deploy=dnsrr)}, small)
    stopped = at("10.9.0.10", deploy=dnsrr | {"replicas": 0})
    stage.up({"a": ANY, "z": stopped}, small)
    stage.up({"a": ANY | {"deploy": {"replicas": 14}}, "z": stopped}, small)
    service = stage.state.service_named("s_z")
    stage.submit(c.UpdateService(service=service.id, version=0, spec=service.spec, rollback="previous"))
    stage.settle()
    assert stage.owners("10.9.0.9") == ["s_z"]
    assert not any("10.9.0.10" in one.addresses for one in stage.table().endpoints)


def test_an_address_may_be_ipv6_or_outside_the_ip_range(stage):
    pools = [{"subnet": "10.9.0.0/24", "ip_range": "10.9.0.128/25"}, {"subnet": "fd09::/64"}]
    stage.up({"four": at(A), "six": at("FD09:0::2")}, {"enable_ipv6": True, "ipam": {"config": pools}})
    assert stage.reached(A).networks[0].addresses == (f"{A}/24", "fd09::4/64")
    assert stage.reached("fd09::2").networks[0].addresses[1] == "fd09::2/64"


def test_an_update_hands_the_address_over_once_the_old_task_has_stopped(stage):
    routed = {"x-routes": ["web.example.com"]}
    stage.up({"web": at(A, **routed)})
    old = stage.reached(A)
    (before,) = stage.table().endpoints
    stage.up({"web": at(A, environment=["V=2"], **routed)}, settle=False)
    (new,) = stage.live(old.service_id)
    stage.report(new, TaskState.READY)
    assert (stage.state.tasks[new.id].desired, stage.reached(A).id) == (TaskState.READY, old.id)
    assert len({one.mac for one in stage.table().endpoints}) == 2
    stage.report(old, TaskState.SHUTDOWN)
    (after,) = stage.table().endpoints
    assert (after.id, after.addresses, after.mac) == (new.id, (A,), before.mac)
    connection = build_connection(new.id, new.networks[0], LocalNetwork("s_lan"), isolated=False)
    assert connection.options["io.swarmpy.mac"] == after.mac


def test_the_address_leaves_a_lost_node_and_stays_away_when_that_returns(stage):
    stage.up({"dns": at(A)})
    old = stage.reached(A)
    hostname = stage.state.nodes[old.node_id].hostname
    (endpoint,) = stage.table().endpoints
    silent = {endpoint.vtep}
    suspects = dead_tasks.judge(stage.table(), silent, {}).suspects
    stage.set_node(hostname, state=NodeState.DOWN)
    new = stage.reached(A)
    assert new.node_id != old.node_id
    verdict = dead_tasks.judge(stage.table(), silent, suspects)
    assert verdict.dead == {A}
    stage.run_agents()
    assert not dead_tasks.judge(stage.table(), silent, verdict.suspects).dead
    stage.set_node(hostname, state=NodeState.READY)
    assert stage.state.tasks[old.id].status.state is TaskState.RUNNING
    assert stage.reached(A).id == new.id


@pytest.mark.parametrize("seed", range(4))
def test_one_task_is_reached_at_the_address_whatever_happens(stage, seed):
    rng = random.Random(seed)
    small = {"ipam": {"config": [{"subnet": "10.9.0.0/26"}]}}

    def redeploy(replicas):
        keys = {"image": f"app:{rng.randrange(3)}", "environment": [f"V={rng.randrange(3)}"]}
        services = {"a": at(A, deploy={"replicas": replicas}, **keys), "b": ANY | keys}
        stage.up(services, small, settle=False)

    redeploy(1)
    for _ in range(60):
        name = rng.choice(("m1", "w1", "w2"))
        running = [task for task in stage.state.tasks if task.status.state is TaskState.RUNNING]
        match rng.randrange(7):
            case 0:
                redeploy(rng.choice((0, 1, 1, 1)))
            case 1:
                stage.set_node(name, state=rng.choice((NodeState.DOWN, NodeState.READY, NodeState.READY)))
            case 2:
                stage.set_node(name, availability=rng.choice(("drain", "active", "active")))
            case 3 if running:
                stage.report(rng.choice(running), TaskState.FAILED, "exit 1")
            case 4:
                stage.advance(6)
            case _:
                stage.run_agents()
        endpoints = stage.table().endpoints
        holders = [stage.state.tasks[one.id] for one in endpoints if A in one.addresses]
        assert [task.service_name for task in holders] in ([], ["s_a"])
        assert len({one.mac for one in endpoints}) == len(endpoints)
        assert all(one.addresses for one in endpoints if one.serving and not one.node_down)
    for name in ("m1", "w1", "w2"):
        stage.set_node(name, state=NodeState.READY, availability="active")
    redeploy(1)
    stage.settle()
    assert stage.reached(A).status.state is TaskState.RUNNING


@pytest.mark.parametrize(
    ("service", "error"),
    [
        (at("10.9.0.256"), "invalid fixed address '10.9.0.256'"),
        ({"networks": {"lan": {"ipv4_address": "fd09::2"}}}, "use an IPv4 address"),
        (at("10.8.0.2"), r"outside network s_lan \(10.9.0.0/24\)"),
        (at("fd09::2"), "outside network"),
        (at("10.9.0.1"), "reserved in network"),
        (at("10.9.0.255"), "reserved in network"),
        (at(A), "in use by service s_a"),
        (at(B), "in use by the virtual IP of service s_a"),
        (at("10.9.0.5"), "in use by a task of service s_b"),
        (at("10.9.0.9", deploy={"replicas": 2}), "has 2 replicas"),
        (at("10.9.0.9", deploy={"mode": "replicated-job", "replicas": 2}), "has 2 replicas"),
        (at("10.9.0.9", deploy={"mode": "global"}), "on every node"),
        (at("10.9.0.9", deploy={"update_config": {"order": "start-first"}}), "start-first"),
        (at("10.9.0.9", deploy={"rollback_config": {"order": "start-first"}}), "start-first"),
        (at("10.9.0.9", deploy={"labels": {"io.swarmpy.canary": "10%"}}), "a canary runs"),
    ],
)
def test_an_address_that_cannot_be_had_is_refused(stage, service, error):
    stage.up({"a": at(A), "b": ANY})
    before = stage.state
    with pytest.raises(deploy.StackError, match=error):
        stage.up({"a": at(A), "b": ANY, "c": service})
    assert stage.state is before


def test_a_container_cannot_ask_for_the_address_of_a_stopped_service(stage):
    stage.up({"a": at(A, deploy={"replicas": 0})}, LAN | {"attachable": True})
    attachment = Attachment(network_id="s_lan", addresses=(A,))
    with pytest.raises(ClusterError, match="already in use"):
        stage.submit(c.AttachContainer(id="guest", node="node-w1", networks=(attachment,)))


def test_an_address_can_change_and_pass_to_a_renamed_service(stage):
    stage.up({"a": ANY})
    own = stage.table().endpoints[0].addresses[0]
    stage.up({"a": at(own)})
    assert stage.owners(own) == ["s_a"]
    stage.up({"a": at("10.9.0.50")})
    stage.up({"b": at("10.9.0.50")}, prune=True)
    assert stage.owners("10.9.0.50") == ["s_b"]


def test_a_swap_needs_recreate(stage):
    stage.up({"a": at(A), "b": at(B)})
    with pytest.raises(deploy.StackError, match=r"in use by service s_b.*--recreate"):
        stage.up({"a": at(B), "b": at(A)})
    stage.up({"a": at(B), "b": at(A)}, recreate=True)
    assert stage.owners(A, B) == ["s_b", "s_a"]
    assert {step.action for step in stage.up({"a": at(B), "b": at(A)}, recreate=True)} == {"keep"}


def test_a_task_waits_while_another_service_has_its_address(stage):
    stage.up({"a": at(A), "b": at(B)})
    key = stage.state.service_named("s_b").id
    stage.update(key, stage.state.services[key].spec.replace(B, A))  # past admission
    stage.settle()
    assert "in use by a task of service s_a" in stage.live(key)[0].status.err
    stage.remove(stage.state.service_named("s_a").id)
    stage.settle()
    assert stage.owners(A) == ["s_b"]


@pytest.mark.parametrize("is_upgraded", [True, False])
def test_a_service_that_runs_without_its_address_stays_as_it_is(tmp_path, is_upgraded):
    level = levels.FEATURE_LEVEL if is_upgraded else levels.PREVIOUS_LEVEL
    stage = Stage(tmp_path, node("m1"), node("w1", level))
    stage.put(Put(replace(stage.state.cluster, feature_level=level)))
    services = {
        "a": at(B, deploy={"replicas": 2}),
        "b": at(A),
        "job": at("10.9.0.4", deploy={"mode": "replicated-job"}),
    }
    stage.up(services, ignoring=True)
    tasks = {task.id for task in stage.state.tasks}
    for _ in range(2):
        steps = stage.up(services)
        assert {task.id for task in stage.state.tasks} == tasks
        assert sum("does not get the fixed address" in text for step in steps for text in step.warnings) == 3
    services["a"] = at(B)
    if not is_upgraded:
        with pytest.raises(deploy.StackError, match="upgrade w1"):
            stage.up(services | {"new": at("10.9.0.99")})
        return
    stage.up(services | {"b": at("10.9.0.99")})  # the file changes this one
    assert stage.owners("10.9.0.99") == ["s_b"]
    stage.up(services, recreate=True)
    assert stage.owners(A, B) == ["s_b", "s_a"]
    assert not any(step.warnings for step in stage.up(services))


def test_a_deployer_needs_a_grant_for_an_address_only_on_a_shared_network(stage):
    def grant(*grants):
        stage.put(Put(StackGrants(id="s", grants=grants)))

    stage.create_network("lan", IPAM={"Config": [{"Subnet": "10.9.0.0/24"}]})
    shared = {"external": True}
    grant("network=lan")
    with pytest.raises(deploy.StackError, match=f"subnet={A}/32"):
        stage.up({"a": at(A)}, shared, user=DEPLOYER)
    stage.up({"old": at("10.9.0.50")}, shared, ignoring=True)
    stage.up({"old": at("10.9.0.50")}, shared, user=DEPLOYER)
    grant("network=lan", "subnet=10.9.0.60/32")
    stage.up({"a": at("10.9.0.60")}, shared, user=DEPLOYER)
    assert stage.owners("10.9.0.60") == ["s_a"]


def test_a_one_off_task_gets_an_address_of_its_own(stage):
    stage.up({"a": at(A)})
    task = build_task(stage.now, stage.state, c.CreateOneOff(id="once", service="s_a", args=("sh",)))
    stage.put(Put(task))
    stage.plan()
    assert stage.state.tasks["once"].networks[0].addresses == ("10.9.0.4/24",)


def test_a_copy_has_neither_the_subnet_nor_the_addresses(stage):
    loaded = stage.load({"app": ANY | {"dns": [A, "192.0.2.53"]}, "dns": at(A)})
    addresses = references.fixed_addresses(loaded.services)
    notes = [note for spec in loaded.services for note in references.drop_addresses(spec, addresses, "clone")]
    references.drop_subnets(loaded.networks[0])
    plain = stage.load({"app": ANY | {"dns": ["192.0.2.53"]}, "dns": ANY}, {})
    assert (loaded.services, loaded.networks, len(notes)) == (plain.services, plain.networks, 2)
