"""`network_mode`, `pid` and `ipc` with `service:NAME`, from the file to the assigned tasks."""

import json

import pytest
from msgspec.structs import replace

from swarmpy import compose
from swarmpy.features.stacks.plan import deploy
from swarmpy.model import commands as c
from swarmpy.model.errors import ClusterError
from swarmpy.model.labels.namespaces import LABEL
from swarmpy.model.lifecycle import TERMINAL, NodeState, TaskState
from swarmpy.model.objects import User
from swarmpy.model.specs import service_view
from swarmpy.model.status_text import MESSAGE_LEFT_NAMESPACES
from swarmpy.model.streams.bind_sources import Source
from swarmpy.plan import levels
from swarmpy.plan.access.specs import check_service, check_task_access
from swarmpy.plan.lookup.needs import routed_in_front
from swarmpy.plan.rebalance.obstacles import tied_to_nodes
from swarmpy.state.changes import Put
from tests.features.stacks.harness import FileHarness, service
from tests.features.stacks.release_harness import Releases

DEPLOYER = User(id="ci", name="ci", role="deployer", stacks=("s",))
APP = {"network_mode": "service:vpn"}
ROUTED = {"x-routes": ["a.test,port=80"]}


def on(node):
    return {"deploy": {"placement": {"constraints": [f"node.hostname=={node}"]}}}


class Stage(FileHarness):
    """Like an agent, it ends a sharer with the task that it joins, and starts it only after that."""

    def _next_state(self, task):
        joined = self.state.tasks.get(task.joins)
        if not task.joins or task.status.state in TERMINAL:
            return super()._next_state(task)
        if joined is None or joined.desired > TaskState.RUNNING or joined.status.state in TERMINAL:
            return TaskState.SHUTDOWN
        is_held = task.desired <= TaskState.RUNNING and joined.status.state < TaskState.STARTING
        return None if is_held else super()._next_state(task)

    def report(self, task, state, err=""):
        task = self.state.tasks[task.id]
        if state is not TaskState.SHUTDOWN or task.desired > TaskState.RUNNING:
            return super().report(task, state, err)
        self.put(
            Put(replace(task, status=replace(task.status, state=state, message=MESSAGE_LEFT_NAMESPACES)))
        )
        return self.plan()

    def service(self, key):
        return self.state.service_named(f"s_{key}")

    def task(self, key):
        (task,) = self.running(self.service(key).id)
        return task

    def together(self, *keys):
        """Return the node of the running owner, which the services must all have joined."""
        owner = self.task("vpn")
        assert {(self.task(key).joins, self.task(key).node_id) for key in keys} == {(owner.id, owner.node_id)}
        return self.state.nodes[owner.node_id].hostname

    def waits_for(self, key):
        (task,) = self.live(self.service(key).id)
        assert task.status.state is TaskState.PENDING
        return task.status.err

    def edit(self, key, change):
        spec = json.loads(self.service(key).spec)
        change(spec)
        self.submit(c.UpdateService(service=self.service(key).id, version=0, spec=json.dumps(spec)))
        self.settle()


@pytest.fixture
def h(tmp_path):
    return Stage(tmp_path)


def test_sharers_join_by_service_by_container_name_and_through_each_other(h):
    services = {
        "vpn": {"container_name": "gluetun", "ports": ["8080:8080"]},
        "app": APP | {"depends_on": ["vpn"], "container_name": "qbittorrent"},
        "named": {"network_mode": "container:gluetun", "pid": "service:vpn", "ipc": "service:vpn"},
        "chained": {"network_mode": "service:app", "depends_on": {"vpn": {"condition": "service_started"}}},
    }
    assert not h.up(**services)
    assert h.together("app", "named", "chained")
    assert [one.target for one in h.task("app").view.networks] == ["none"]
    assert h.task("named").view.container.labels[LABEL] == "s_vpn:network,pid,ipc"
    assert h.task("vpn").view.container.labels["io.swarmpy.ipc"] == "shareable"
    assert len(h.tasks()) == 4
    h.up(**services)
    assert not any(step.command for step in h.last)
    assert "shares namespaces" in tied_to_nodes(h.state, h.service("vpn"))


def test_pid_alone_keeps_the_services_own_network(h):
    h.up(vpn={}, app={"pid": "service:vpn", "ports": ["80:80"]})
    assert h.together("app")
    assert len(h.task("app").networks) == 2


@pytest.mark.parametrize("order", [{}, {"depends_on": {"vpn": {"condition": "service_healthy"}}}])
@pytest.mark.parametrize("node", ["m1", "w1", "w2"])
def test_the_owner_starts_where_a_sharer_must_run(h, node, order):
    h.up(vpn={"volumes": ["data:/data"]}, app=APP | on(node) | order)
    assert (h.together("app"), len(h.tasks())) == (node, 2)


def test_new_bind_sources_are_created_beside_the_sharers_data(h):
    h.sources = {"w2": {"/srv/app": Source(kind="directory")}}
    h.up(vpn={"volumes": ["/srv/vpn:/data"]}, app=APP | {"volumes": ["/srv/app:/data"]})
    assert h.together("app") == "w2"


def test_the_owner_moves_to_the_data_of_a_new_sharer(h):
    app = {"volumes": ["data:/data"]}
    h.up(vpn=on("w1"), app=app | on("w2"), other=APP)
    h.up(vpn={}, app=app | APP, other=APP)
    assert h.together("app", "other") == "w2"


def test_the_group_moves_to_a_node_with_room_for_all(h):
    half = {
        "deploy": {
            "resources": {
                "reservations": {"memory": str(h.state.nodes["node-w1"].description.memory_bytes * 3 // 5)}
            }
        }
    }
    big = {"deploy": half["deploy"] | on("w1")["deploy"]}
    h.up(vpn=on("w1"), big=big)
    h.up(vpn={}, big=big, app=APP | half)
    assert h.together("app") != "w1"


@pytest.mark.parametrize("restart", ["always", "no", "on-failure:1"])
@pytest.mark.parametrize("vpn", [{}, ROUTED, {"deploy": {"update_config": {"order": "start-first"}}}])
def test_sharers_follow_a_crash_an_update_and_a_rollback(h, vpn, restart):
    app = APP | {"restart": restart}
    h.up(vpn=vpn, app=app)
    node = h.together("app")
    h.report(h.task("vpn"), TaskState.FAILED)
    h.settle()
    assert h.together("app") == node
    h.up(vpn=vpn | {"image": "app:2"}, app=app)
    assert (h.together("app"), h.task("vpn").view.container.image) == (node, "app:2")
    owner = h.service("vpn")
    h.submit(c.UpdateService(service=owner.id, version=0, spec=owner.spec, rollback="previous"))
    h.settle()
    assert (h.together("app"), h.task("vpn").view.container.image) == (node, "app:1")


def test_a_routed_owner_stops_first_since_its_successor_needs_the_sharer(h):
    h.up(vpn=ROUTED, app=APP)
    old = h.task("vpn")
    h.settle = lambda: h.advance(30)
    h.up(vpn=ROUTED | {"command": "new"}, app=APP)
    assert [task.desired for task in h.live(old.service_id)] == [TaskState.READY]
    assert h.task("app").desired is TaskState.RUNNING, "it serves until the owner has been drained"
    assert routed_in_front(h.state, h.service("app")) == [h.service("vpn")]


def test_a_sharers_update_and_crash_leave_the_owner_running(h):
    h.up(vpn={}, app=APP)
    owner = h.task("vpn").id
    h.up(vpn={}, app=APP | {"image": "app:2"})
    h.report(h.task("app"), TaskState.FAILED)
    h.settle()
    assert h.together("app")
    assert h.task("vpn").id == owner


@pytest.mark.parametrize("vpn", [{}, ROUTED])
@pytest.mark.parametrize("fault", [{"state": NodeState.DOWN}, {"availability": "drain"}])
def test_a_group_without_data_leaves_its_node(h, fault, vpn):
    h.up(vpn=vpn, app=APP, other=APP)
    node = h.together("app", "other")
    h.set_node(node, **fault)
    h.settle()
    assert h.together("app", "other") != node


def test_the_group_waits_for_the_node_with_a_sharers_data(h):
    h.up(vpn={}, app=APP | {"volumes": ["data:/data"]})
    node = h.together("app")
    h.set_node(node, state=NodeState.DOWN)
    h.settle()
    assert h.waits_for("vpn") == f"waiting for service s_app, with which it must run on node {node}"
    h.set_node(node, state=NodeState.READY)
    h.settle()
    assert h.together("app") == node


@pytest.mark.parametrize("vpn", [{}, {"volumes": ["other:/data"]}])
def test_a_drain_moves_all_volumes_to_one_node_that_suits_the_group(h, vpn):
    other = APP | {"deploy": {"placement": {"constraints": ["node.hostname!=m1"]}}}
    h.up(vpn=vpn, app=APP | {"volumes": ["data:/data"]}, other=other)
    node = h.together("app", "other")
    h.set_node(node, availability="drain")
    h.settle()
    moves = [volume.move for volume in h.state.volumes]
    assert len(moves) == 1 + bool(vpn)
    assert {h.state.nodes[move.target].hostname for move in moves} == {"w1", "w2"} - {node}
    assert len({move.id for move in moves}) == 1
    assert h.together("app", "other") == node, "they run until the move stops them"


def test_a_sharers_constraint_moves_the_owners_volume(h):
    vpn = {"volumes": ["data:/data"]}
    h.up(vpn=vpn | on("w1"))
    h.up(vpn=vpn, app=APP | on("w2"))
    assert [volume.move.target for volume in h.state.volumes] == ["node-w2"]
    assert len(h.tasks(h.service("vpn").id)) == 1


def test_conflicts_are_refused(h):
    with pytest.raises(
        deploy.StackError, match="s_app can run only on node w2, and s_vpn can run only on node w1"
    ):
        h.up(vpn=on("w1"), app=APP | on("w2"))
    vpn, app = {"volumes": ["other:/data"]}, {"volumes": ["data:/data"]}
    h.up(vpn=vpn | on("w1"), app=app | on("w2"))
    with pytest.raises(
        deploy.StackError, match="s_app has its data on node w2, and s_vpn has its data on node w1"
    ):
        h.up(vpn=vpn, app=app | APP)


def test_both_constraints_can_change_at_once(h):
    h.up(vpn=on("w1"), app=APP | on("w1"))
    h.up(vpn=on("w2"), app=APP | on("w2"))
    assert h.together("app") == "w2"


def test_a_conflict_made_by_hand_is_explained(h):
    h.up(vpn=on("w1"), app=APP)
    h.edit("app", lambda spec: spec["TaskTemplate"].update(Placement={"Constraints": ["node.hostname==w2"]}))
    assert "but s_app can run only on node w2, and s_vpn can run only on node w1" in h.waits_for("app")


def test_without_its_owner_a_sharer_waits_and_then_returns(h):
    h.up(vpn={}, app=APP)
    h.submit(c.RemoveService(service=h.service("vpn").id))
    h.settle()
    assert h.waits_for("app").startswith("waiting for service s_vpn, whose namespaces it shares: deploy")
    h.up(vpn={}, app=APP)
    assert h.together("app")


def test_a_one_off_task_joins_too_and_needs_the_owner(h):
    h.up(vpn={}, app=APP)
    command = c.CreateOneOff(id="o" * 25, service=h.service("app").id, args=("true",))
    h.submit(command)
    assert h.state.tasks[command.id].joins == h.task("vpn").id
    h.edit("vpn", lambda spec: spec.update(Mode={"Replicated": {"Replicas": 0}}))
    with pytest.raises(ClusterError, match="s_vpn, which does not run"):
        h.submit(replace(command, id="p" * 25))


def test_replicas_of_a_sharer_and_jobs_all_join(h):
    h.up(vpn={}, app=APP | {"scale": 2}, job=APP | {"deploy": {"mode": "replicated-job"}})
    assert [task.joins for task in h.running(h.service("app").id)] == [h.task("vpn").id] * 2
    assert [task.joins for task in h.tasks(h.service("job").id)] == [h.task("vpn").id]


@pytest.mark.parametrize(
    ("vpn", "app", "error"),
    [
        ({"scale": 2}, {}, "give it one replica"),
        ({"deploy": {"mode": "global"}}, {}, "give it one replica"),
        ({"x-canary": "10%:1m"}, {}, "give it one replica"),
        ({}, {"deploy": {"mode": "global"}}, "cannot be global"),
        ({}, ROUTED, "give s_vpn the route"),
        ({}, {"ports": ["80:80"], "dns": "1.1.1.1"}, "its own `ports`, `dns`: move that to s_vpn"),
        ({}, {"hostname": "h"}, "`hostname`"),
        ({}, {"extra_hosts": ["a:10.0.0.1"]}, "`extra_hosts`"),
        ({}, {"networks": ["default"]}, "both `network_mode` and `networks`"),
        ({}, {"network_mode": "service:vpm"}, 'did you mean "vpn"'),
        ({}, {"network_mode": "container:outside"}, "move that container's service into this file"),
        ({}, {"pid": "service:other"}, "one service only"),
        ({"profiles": ["x"]}, {}, "select its profile"),
        ({"network_mode": "service:app"}, {}, "with itself"),
        ({"pid": "service:app"}, {}, "in a cycle"),
        ({"shm_size": "1g"}, {"ipc": "service:vpn"}, "remove its `shm_size`"),
    ],
)
def test_what_cannot_work_is_refused(h, vpn, app, error):
    with pytest.raises((deploy.StackError, compose.ComposeError), match=error):
        h.up(vpn=vpn, app=APP | app, other={})
    assert not h.state.services


def test_only_the_file_or_two_steps_put_a_sharer_on_another_network(h):
    def attach(spec):
        spec["TaskTemplate"]["Networks"] = [{"Target": "s_default"}]

    def unlabel(spec):
        del spec["TaskTemplate"]["ContainerSpec"]["Labels"][LABEL]

    def as_docker(spec):
        attach(spec)
        unlabel(spec)
        del spec["Labels"]["io.swarmpy.compose"]

    h.up(vpn={}, app=APP, other=APP)
    with pytest.raises(ClusterError, match="must be on the network none"):
        h.edit("app", attach)
    with pytest.raises(ClusterError, match="would send past s_vpn"):
        h.edit("app", as_docker)
    with pytest.raises(ClusterError, match="give it one replica"):
        h.edit("vpn", lambda spec: spec.update(Mode={"Replicated": {"Replicas": 2}}))
    h.edit("app", unlabel)
    assert (h.task("app").joins, h.task("app").networks) == ("", ())
    h.edit("app", attach)
    h.up(vpn={}, app={}, other={})
    assert h.task("other").networks


def test_a_failed_update_does_not_return_to_the_default_network(h):
    deployment = {"deploy": {"update_config": {"failure_action": "rollback", "monitor": "1h"}}}
    h.up(vpn={}, app=deployment)
    h.up(vpn={}, app=deployment | APP)
    h.report(h.task("app"), TaskState.FAILED)
    h.settle()
    assert "the previous version would send past s_vpn" in h.service("app").update.message
    assert h.together("app")


def member(name, version, owner="", labels=None):
    container = {"Image": f"app:{version}", "Labels": {LABEL: f"{owner}:network"} if owner else {}}
    return service(name, container=container, networks=["none"] if owner else [], labels=labels)


@pytest.mark.parametrize("labels", [None, {"io.swarmpy.compose": "true"}])
@pytest.mark.parametrize("web", [1, "crash"])
def test_only_a_rollback_that_names_its_release_takes_a_service_out_of_its_vpn(web, labels):
    h = Releases()
    h.put(Put(replace(h.state.cluster, feature_level=levels.FEATURE_LEVEL)))
    h.deploy(member("web", 1, labels=labels), member("app", 1, labels=labels))
    app = member("app", "crash" if web == 1 else 2, "vpn", labels)
    h.deploy(member("web", web, labels=labels), app, member("vpn", 1, labels=labels), atomic=True)
    assert h.states == ["succeeded", "failed", *(["succeeded"] if web == "crash" else [])]
    assert "app would send past vpn" in h.releases[1].reason
    assert LABEL in h.state.service_named("app").spec
    assert h.images("web") == h.images("vpn") == {"app:1"}

    with pytest.raises(ClusterError, match=r"app would send past vpn.*rollback --to 1 s"):
        h.roll_back()
    if labels:
        assert "it no longer sends through vpn" in [text for step in h.roll_back(1) for text in step.warnings]
    else:  # Docker's CLI might have sent those specs
        with pytest.raises(deploy.StackError, match="--container-label-rm"):
            h.roll_back(1)
        h.change(service("app", networks=["none"]))
        h.roll_back(1)
    assert (h.images("app"), h.state.service_named("vpn")) == ({"app:1"}, None)


def test_it_waits_for_the_upgrade(h):
    h.put(Put(replace(h.state.cluster, feature_level=levels.PREVIOUS_LEVEL)))
    with pytest.raises(deploy.StackError, match="shared namespaces need swarmpy"):
        h.up(vpn={}, app=APP)


def test_a_deployer_shares_only_what_its_stack_is_granted(h):
    h.up(DEPLOYER, vpn={}, app=APP)
    assert h.together("app")
    for vpn, grant in (
        ({"cap_add": ["NET_ADMIN"]}, "capability=NET_ADMIN"),
        ({"network_mode": "host"}, "network=host"),
    ):
        h.up(vpn=vpn)
        with pytest.raises(deploy.StackError, match=f"(?s)to share the namespaces of s_vpn.*{grant}"):
            h.up(DEPLOYER, vpn=vpn, new=APP)


def test_a_deployer_cannot_enter_the_sharer_of_a_powerful_owner(h):
    h.up(vpn={"network_mode": "host"}, app=APP, plain={}, other={"network_mode": "service:plain"})
    check_task_access(h.state, DEPLOYER, h.task("other"))
    with pytest.raises(ClusterError, match=r"to share the namespaces of s_vpn.*network=host"):
        check_task_access(h.state, DEPLOYER, h.task("app"))


@pytest.mark.parametrize("monitor", ["1s", "1h"])
def test_an_owners_powers_count_until_it_can_no_longer_return_to_them(h, monitor):
    vpn = {"deploy": {"update_config": {"failure_action": "rollback", "monitor": monitor}}}
    h.up(vpn=vpn | {"network_mode": "host"})
    h.up(DEPLOYER, vpn=vpn)
    if monitor == "1h":
        with pytest.raises(deploy.StackError, match="network=host"):
            h.up(DEPLOYER, vpn=vpn, app=APP)
        h.advance(3600)
        h.settle()
    h.up(DEPLOYER, vpn=vpn, app=APP)
    assert h.together("app")


def test_a_deployer_cannot_change_an_owner_to_read_a_powerful_sharers_processes(h):
    h.up(vpn={}, tool={"pid": "service:vpn", "cap_add": ["SYS_PTRACE"]})
    owner = h.service("vpn")
    spec = service_view(owner.spec.replace("app:1", "app:2"))
    with pytest.raises(ClusterError, match="to share the namespaces of s_tool"):
        check_service(h.state, DEPLOYER, owner, spec)


def test_nobody_shares_the_namespaces_of_another_stack(h):
    spec = {"Name": "t_vpn", "TaskTemplate": {"ContainerSpec": {"Image": "app:1"}}}
    app = {"labels": {LABEL: "t_vpn:pid"}}
    with pytest.raises(deploy.StackError, match=f"label={LABEL}"):
        h.up(DEPLOYER, app=app)
    h.up(app=app)
    h.submit(c.CreateService(id="t", spec=json.dumps(spec)))
    h.settle()
    assert "deploy that in this stack" in h.waits_for("app")
    with pytest.raises(deploy.StackError, match="not in the same stack"):
        h.up(other=app)


@pytest.mark.parametrize(("keys", "is_held"), [({}, False), ({"volumes_from": ["vpn"]}, True)])
def test_a_new_sharer_waits_for_the_owner_whose_volumes_it_borrows(h, monkeypatch, keys, is_held):
    with monkeypatch.context() as patch:
        patch.setattr(h, "settle", h.plan)
        h.up(vpn={}, app=APP | keys | {"depends_on": ["vpn"]})
    assert (h.service("app").held is not None) == is_held
    h.settle()
    assert h.together("app")


def test_a_deployment_that_starts_a_stopped_owner_restarts_its_sharer(h):
    """Only then does the sharer run its `post_start` hooks again, as under Compose."""
    services = {"vpn": {"restart": "no"}, "app": APP}
    h.up(**services)
    [task] = h.running(h.service("vpn").id)
    h.report(task, TaskState.FAILED)
    h.settle()
    h.up(**services)
    assert h.together("app")
    assert h.service("app").view.task_template.force_update > 0


def test_a_job_runs_only_after_its_owners_update(h, monkeypatch):
    """In the old task's namespace, it would be stopped halfway."""
    job = APP | {"deploy": {"mode": "replicated-job"}}
    h.up(vpn={}, app=job)
    with monkeypatch.context() as patch:
        patch.setattr(h, "settle", h.plan)
        h.up(vpn={"command": "new"}, app=job | {"command": "new"})
    assert h.service("app").held
    h.settle()
    assert not h.service("app").held
    assert h.together("app")
