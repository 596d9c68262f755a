"""Devices and privileged tasks: admission, scheduling and explanations."""

import pytest

from swarmpy.model.commands import CreateService
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.labels import devices
from swarmpy.model.objects import DeviceAccess
from swarmpy.plan.admission.warnings import service_warnings
from swarmpy.plan.devices import host_config, sanitize
from swarmpy.plan.diagnostics.explain import explain
from tests.plan.harness import PlanHarness, make_node, spec, submit

USB, GPU = "/dev/ttyUSB0", "nvidia.com/gpu=0"
FULL = DeviceAccess(privileged=True, patterns=("/dev/tty*", "nvidia.com/gpu=*"), present={USB: USB}, cdi=True)
PRIVILEGED = {devices.PRIVILEGED_LABEL: "true"}


def create(labels, replicas=1, **extra):
    container = {"ContainerSpec": {"Image": "x", "Labels": labels}}
    return CreateService(id="x", spec=spec("x", replicas, template=container, **extra))


def wants(text):
    return {devices.DEVICES_LABEL: text}


@pytest.mark.parametrize(
    ("labels", "access", "error", "remedy"),
    [
        (PRIVILEGED, None, "needs the daemon flag --allow-privileged", "--allow-privileged"),
        ({devices.RULES_LABEL: "b 8:* r"}, DeviceAccess(patterns=("/dev",)), "privileged", "--allow-privileged"),
        (wants(USB), DeviceAccess(privileged=True), "flag --allow-device", f"--allow-device {USB}"),
        (wants(USB), DeviceAccess(patterns=(USB,)), "missing device on 1 node", f"attach the device {USB}"),
        (wants(USB), DeviceAccess(patterns=("/dev/tty*",), present={USB: "/dev/sda"}), "not allowed", "/dev/sda"),
        (wants(GPU), DeviceAccess(patterns=(GPU,)), "no CDI support", "(Docker 25 or later)"),
        (wants(GPU), DeviceAccess(patterns=("*/*=*",), cdi=True, cdi_devices=("a/b=c",)), "missing device", GPU),
    ],
)  # fmt: skip
def test_task_waits_until_a_node_grants_its_request(labels, access, error, remedy):
    stage = PlanHarness(make_node("w1", devices=access))
    submit(stage, create(labels))
    [task] = stage.tasks()
    assert not task.node_id
    assert error in task.status.err
    assert explain(stage.state, "x").smallest_change.endswith(f"{remedy} on node w1")
    [warning] = service_warnings(stage.state, None, stage.state.services["x"])
    assert error in warning
    stage.set_node("w1", about={"devices": FULL})
    assert stage.tasks_per_node("x") == {"w1": 1}


@pytest.mark.parametrize(("replicas", "assigned"), [(3, 3), (None, 1)])
def test_only_nodes_that_allow_it_get_tasks(replicas, assigned):
    stage = PlanHarness(make_node("plain"), make_node("w1", devices=FULL))
    submit(stage, create(wants(USB) | PRIVILEGED, replicas))
    assert [task.node_id for task in stage.tasks() if not task.status.err] == ["node-w1"] * assigned


@pytest.mark.parametrize(
    ("command", "message"),
    [
        (create({devices.PRIVILEGED_LABEL: "yes"}), "use true or false"),
        (create(wants("ttyUSB0")), "absolute paths"),
        (create(wants("/dev/a:/dev/b:rx")), "the permissions must be"),
        (create(wants("/dev/a:/dev/c,/dev/b:/dev/c")), "the same container path"),
        (create({devices.RULES_LABEL: "c 1 r"}), "TYPE MAJOR:MINOR"),
        (create({}, Labels=PRIVILEGED), "is a container label"),
    ],
)
def test_bad_labels_are_refused(command, message):
    with pytest.raises(InvalidArgument, match=message):
        submit(PlanHarness(make_node("w1")), command)


def test_engine_fields():
    labels = wants(f"{USB}:/dev/z:wr,{GPU}") | PRIVILEGED | {devices.RULES_LABEL: "c 188:* rwm"}
    assert host_config(devices.parse_labels(labels), FULL) == {
        "Privileged": True,
        "Devices": [{"PathOnHost": USB, "PathInContainer": "/dev/z", "CgroupPermissions": "rw"}],
        "DeviceRequests": [{"Driver": "cdi", "DeviceIDs": [GPU]}],
        "DeviceCgroupRules": ["c 188:* rwm"],
    }


def test_a_report_is_bounded():
    present = {"/dev/\x1b": "/dev/a"} | {f"/dev/{index}": "/dev/a" for index in range(5000)}
    kept = sanitize(DeviceAccess(patterns=("", "/dev/a", "/" + "x" * 999), present=present))
    assert (kept.patterns, len(kept.present)) == (("/dev/a",), devices.MAX_PRESENT - 1)
