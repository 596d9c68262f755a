"""The disk threshold, log rotation and the default log driver."""

import json

import pytest
from msgspec.structs import replace

from swarmpy.features.disks.plan import logs
from swarmpy.manager.dispatcher.session import build_assignment
from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.labels.disks import ROTATION_LABEL, THRESHOLD_LABEL
from swarmpy.model.lifecycle import NodeState, Role
from swarmpy.model.objects import User
from swarmpy.model.specs import LogDriver
from swarmpy.plan.access.view import View
from swarmpy.plan.agent.tasks.container import create_body
from swarmpy.plan.cluster import disk_settings
from swarmpy.plan.template import NodeContext
from swarmpy.state.changes import Put
from tests.features.images.plan_harness import Cluster
from tests.plan.harness import spec

SYSLOG = {"LogDriver": {"Name": "syslog", "Options": {"tag": "a"}}}


def update(stage: Cluster, **fields: object) -> tuple[int, bool]:
    stage.submit(c.UpdateCluster(version=stage.state.cluster.version, spec=json.dumps(fields)))
    return disk_settings.threshold(stage.state), disk_settings.rotates_logs(stage.state)


def test_a_spec_without_labels_changes_neither_setting() -> None:
    stage = Cluster(role=Role.MANAGER)
    assert update(stage) == (85, True)
    assert update(stage, Labels={THRESHOLD_LABEL: "70%", ROTATION_LABEL: "on"}) == update(stage) == (70, True)
    assert (
        update(stage, Labels={THRESHOLD_LABEL: "off", ROTATION_LABEL: "off"}) == update(stage) == (0, False)
    )


@pytest.mark.parametrize(
    "fields",
    [
        *({"Labels": {THRESHOLD_LABEL: text}} for text in ("", "0", "96", "085", "8.5")),
        {"Labels": {ROTATION_LABEL: "yes"}},
        {"TaskDefaults": {"LogDriver": {"Options": {"tag": "a"}}}},
        {"TaskDefaults": {"LogDriver": {"Name": "json-file", "Options": {"max-size": "big"}}}},
    ],
)
def test_bad_settings_are_refused(fields: dict) -> None:
    with pytest.raises(InvalidArgument):
        update(Cluster(), **fields)


def with_log_drivers(*names: str, state: NodeState = NodeState.READY) -> Cluster:
    stage = Cluster()
    [node] = stage.state.nodes
    description = replace(node.description, plugins=tuple(("Log", name) for name in names))
    stage.put(Put(replace(node, description=description, status=replace(node.status, state=state))))
    return stage


def test_a_default_driver_that_a_node_lacks_is_refused() -> None:
    with pytest.raises(FailedPrecondition, match="'jsonfile' is not installed on w1"):
        update(with_log_drivers("json-file"), TaskDefaults={"LogDriver": {"Name": "jsonfile"}})


@pytest.mark.parametrize(
    ("name", "state"),
    [
        ("json-file", NodeState.READY),
        ("none", NodeState.READY),
        ("loki", NodeState.READY),
        ("loki:latest", NodeState.READY),
        ("not-yet-installed", NodeState.DOWN),
    ],
)
def test_a_default_driver_that_no_running_node_lacks_is_accepted(name: str, state: NodeState) -> None:
    stage = with_log_drivers("json-file", "loki:latest", state=state)
    update(stage, TaskDefaults={"LogDriver": {"Name": name}})
    assert disk_settings.default_log_driver(stage.state).name == name


def test_only_admins_see_the_default_drivers_options() -> None:
    stage = Cluster()
    update(stage, TaskDefaults=SYSLOG)
    seen = View(User(id="u", name="u", role="viewer")).of(stage.state)
    assert disk_settings.default_log_driver(seen).options == {"tag": ""}


def test_the_default_driver_applies_to_services_without_one() -> None:
    stage = Cluster()
    update(stage, TaskDefaults=SYSLOG)
    configs = []
    for name, template in (("plain", {}), ("own", {"LogDriver": {"Name": "none"}})):
        (task,) = stage.tasks(stage.create(spec(name, template=template)))
        body, _ = create_body(build_assignment(task, None, stage.state), NodeContext("n"), "c", {})
        configs.append(body["HostConfig"]["LogConfig"])
    assert configs == [{"Type": "syslog", "Config": {"tag": "a"}}, {"Type": "none", "Config": {}}]


@pytest.mark.parametrize(
    ("requested", "engine", "rotated"),
    [
        ("", "json-file", True),
        ("json-file", "syslog tag", True),
        ("", "json-file tag", False),
        ("json-file", "json-file max-size", False),
        ("json-file tag", "json-file", False),
        ("", "journald", False),
        ("local", "json-file", False),
    ],
)
def test_rotation_yields_to_any_other_setting(requested: str, engine: str, rotated: bool) -> None:
    def driver(text: str) -> LogDriver:
        name, *options = text.split(" ")
        return LogDriver(name=name, options=dict.fromkeys(options, "1"))

    assert logs.needs_rotation(driver(requested), driver(engine)) is rotated


@pytest.mark.parametrize("reported", [True, False])
def test_unlimited_logs_are_reported(reported: bool) -> None:
    stage = Cluster()
    key = stage.create(spec("app"))
    stage.run_agents()
    (task,) = stage.running(key)
    stage.put(Put(replace(task, status=replace(task.status, unlimited_logs=reported))))
    assert logs.has_unlimited_logs(stage.state, stage.state.services[key]) is reported
