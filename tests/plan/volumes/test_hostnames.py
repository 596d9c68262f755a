"""A slot with data of its own keeps its hostname, which the node stores with that data."""

import json

import pytest
from msgspec.structs import replace

from swarmpy.manager.dispatcher.session import build_assignment
from swarmpy.model import commands as c
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.messages import KeptHostname
from swarmpy.plan.agent.tasks import hostnames
from swarmpy.plan.agent.tasks.hostnames import Record
from swarmpy.plan.agent.tasks.model import StoreHostname
from swarmpy.plan.network.tables import build_table
from swarmpy.plan.volumes.hostnames import kept_hostname
from tests.plan.agent.task_harness import assigned, container, decide, local
from tests.plan.harness import spec
from tests.plan.volumes.harness import START_FIRST, SharingHarness, mount
from tests.plan.volumes.image_volumes import NAME, report

OLD, NEW = "0123456789ab", "ba9876543210"
SOCKET = {"Type": "bind", "Source": "/var/run/docker.sock", "Target": "/var/run/docker.sock"}
FOLDER = {"Type": "bind", "Source": "/srv/queues", "Target": "/queues"}
NFS = mount(type="nfs", o="addr=nas", device=":/queues")


def queue(*mounts, replicas=1, container=None, **extra):
    fields = {"Image": "rabbitmq:4", "Mounts": mounts} | (container or {})
    return spec("db", replicas, template={"ContainerSpec": fields}, **extra)


def kept(cluster, task=None):
    return build_assignment(task or cluster.slots()[0], cluster.service("db"), cluster.state).kept_hostname


def report_status(cluster, **fields):
    [task] = cluster.slots()
    cluster.submit(c.ReportTasks(node=task.node_id, statuses=((task.id, replace(task.status, **fields)),)))


@pytest.mark.parametrize(
    ("text", "sources"),
    [
        (queue(mount()), ("data",)),
        (queue(mount(), **START_FIRST), ("data",)),
        (queue(FOLDER, mount()), ("data", "/srv/queues")),
        (queue(mount("data-{{.Task.Slot}}"), replicas=2), ("data-1",)),
        (queue(NFS), ()),
        (queue(), None),
        (queue(mount() | {"ReadOnly": True}), None),
        (queue(mount(), replicas=2), None),
        (queue(mount(), SOCKET), None),
        (queue(mount(), container={"Env": ["DOCKER_HOST=tcp://proxy:2375"]}), None),
        (queue(mount(), container={"Hostname": "rabbit"}), None),
    ],
)
def test_which_tasks_keep_their_hostname(text, sources):
    cluster = SharingHarness()
    cluster.deploy(text)
    found = kept(cluster)
    assert (found and found.sources) == sources


def test_image_volume_stores_the_name_once_it_is_kept():
    cluster = SharingHarness()
    cluster.deploy(queue())
    report(cluster, path="/var/lib/rabbitmq")
    assert kept(cluster).sources == (NAME,)


def test_without_a_stored_name_a_task_gets_its_predecessors_or_the_same_as_ever():
    def next_name():
        successor = replace(cluster.slots()[0], id="next", status=local(TaskState.ASSIGNED).status)
        return kept_hostname(cluster.state, cluster.service("db"), successor).default

    cluster = SharingHarness()
    cluster.deploy(queue(NFS))
    derived = kept(cluster).default
    report_status(cluster, container_id=OLD + "c" * 52)
    assert next_name() == OLD
    report_status(cluster, hostname=NEW)
    assert next_name() == NEW
    cluster.submit(c.RemoveService(service=cluster.service("db").id))
    cluster.deploy(queue(NFS))
    assert kept(cluster).default == derived


def test_node_cannot_claim_another_dns_name():
    cluster = SharingHarness()
    cluster.deploy(queue(mount()))
    report_status(cluster, hostname="postgres")
    assert not cluster.slots()[0].status.hostname


def test_only_a_name_that_someone_can_have_chosen_is_private():
    def is_private():
        [endpoint] = build_table(cluster.state, cluster.state.networks[network]).endpoints
        return endpoint.has_private_hostname

    cluster = SharingHarness()
    network = cluster.create_network("back")
    text = json.loads(queue(mount()))
    text["TaskTemplate"]["Networks"] = [{"Target": "back"}]
    cluster.deploy(json.dumps(text))
    derived = kept(cluster).default
    for hostname, expected in (("", False), (derived, False), (NEW, True)):
        report_status(cluster, container_id=OLD + "c" * 52, hostname=hostname)
        assert is_private() == expected


def keeping(state, **fields):
    task = local(state, **fields)
    return replace(task, assigned=replace(task.assigned, kept_hostname=KeptHostname(("data",), NEW)))


def test_name_of_a_running_task_is_stored_once_and_restarts_nothing():
    task, running = keeping(TaskState.RUNNING), container("running", hostname=OLD)
    assert decide(task, running) == [StoreHostname("t", ("data",), hostnames.record_of(task.assigned, OLD))]
    [reported] = decide(replace(task, hostname_sources=("data",)), running)
    assert (reported.status.state, reported.status.hostname) == (TaskState.RUNNING, OLD)


def test_container_on_the_host_network_has_the_nodes_name():
    task = keeping(TaskState.PREPARING, prepared=True)
    assert decide(task)[0].hostname.default.hostname == NEW
    template = json.dumps({"ContainerSpec": {"Image": "a"}, "Networks": [{"Target": "host"}]})
    assert decide(replace(task, assigned=replace(task.assigned, template=template)))[0].hostname is None


def record(stack, service, hostname, image="rabbitmq:4"):
    task = assigned(template=json.dumps({"ContainerSpec": {"Image": image}}))
    task = replace(task, service_name=f"{stack}_{service}", service_labels={NAMESPACE_LABEL: stack})
    return hostnames.record_of(task, hostname)


def test_each_writer_finds_its_own_name_also_in_a_copy_or_after_a_rename():
    stored = hostnames.with_record([record("shop", "mq", OLD)], record("shop", "backup", "b" * 12, "tar"))
    assert hostnames.choose(stored, record("copy", "mq", NEW, "other")) == OLD
    assert hostnames.choose(stored, record("shop", "broker", NEW, "rabbitmq:5")) == OLD
    assert hostnames.choose(stored, record("shop", "cleaner", NEW, "find")) == NEW
    assert hostnames.with_record(stored, record("shop", "mq", OLD)) == stored
    assert hostnames.choose([Record("mq", 0, "db")], record("shop", "mq", NEW)) == NEW
