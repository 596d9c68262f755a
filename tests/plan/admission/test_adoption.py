"""What a node can and cannot have adopted after a restore."""

import asyncio
import json
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from swarmpy.manager.dispatcher.session import Session
from swarmpy.model import commands as c
from swarmpy.model.ids import derive_id
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Attachment, Secret, Task, TaskStatus
from swarmpy.plan import images
from swarmpy.ports import Body
from swarmpy.sim.checkers import invariants
from swarmpy.state.changes import Put
from tests.features.images.plan_harness import A, Cluster
from tests.plan.harness import START, make_node, spec

NEWER = derive_id("newer")


class Restored(Cluster):
    """One replica on the network `back`, on a node that has not confirmed its tasks."""

    def __init__(self) -> None:
        super().__init__()
        network = self.create_network("back")
        self.submit(c.CreateService(id="s", spec=spec("s", template={"Networks": [{"Target": network}]})))
        self.run_agents()
        self.put(Put(make_node("w1", unconfirmed=True)))
        [self.old] = self.tasks()

    def adopt(self, **fields: Any) -> Task | None:
        template = json.dumps({"ContainerSpec": {"Image": "web:2"}})
        status = TaskStatus(state=TaskState.RUNNING, at=START)
        task = replace(self.old, **{"id": NEWER, "template": template, "status": status, **fields})
        self.submit(c.AdoptTask(node="node-w1", task=task))
        assert not invariants.check(self.state)
        return self.state.tasks.get(task.id)


def test_task_takes_over_the_address_of_one_that_has_ended() -> None:
    cluster = Restored()
    adopted = cluster.adopt()
    assert adopted.kept
    assert adopted.networks == cluster.old.networks
    assert cluster.state.tasks[cluster.old.id].status.state is TaskState.SHUTDOWN
    [replacement] = cluster.live("s")
    assert (replacement.template, replacement.desired) == (cluster.old.template, TaskState.READY)


def test_node_reports_once_and_cannot_reopen_its_report() -> None:
    cluster = Restored()
    cluster.submit(c.AdoptTask(node="node-w1"))
    claimed = make_node("w1", unconfirmed=True).description
    cluster.submit(c.ObserveNode(node="node-w1", state=NodeState.READY, description=claimed))
    assert cluster.adopt() is None


@pytest.mark.parametrize(
    "fields",
    [
        {"id": "../x"},
        {"slot": 0},
        {"slot": -1},
        {"service_id": "later", "service_name": "later"},
        {"template": "{"},
        {"template": "{}"},
        {"endpoint": '{"Ports": 1}'},
    ],
    ids=str,
)
def test_malformed_or_foreign_task_changes_nothing(fields: dict[str, Any]) -> None:
    cluster = Restored()
    assert cluster.adopt(**fields) is None
    assert cluster.tasks() == [cluster.old]


@pytest.mark.parametrize("address", ["vip", "gateway", "192.0.2.1/24", "nonsense"])
def test_address_that_is_not_free_is_left_out(address: str) -> None:
    cluster = Restored()
    network = cluster.state.networks["network-back"]
    known = {
        "vip": cluster.state.services["s"].vips[0].address,
        "gateway": f"{network.subnets[0].gateway}/24",
    }
    attachment = Attachment(network_id=network.id, addresses=(known.get(address, address),))
    assert cluster.adopt(networks=(attachment,)).networks == ()


def test_adopted_spec_gives_no_access_to_an_image() -> None:
    cluster = Restored()
    cluster.push(A)
    container = {"Image": f"app@sha256:{A}", "Labels": {"io.swarmpy.image": "pushed"}}
    cluster.adopt(template=json.dumps({"ContainerSpec": container}))
    assert A in images.uses(cluster.state)
    assert not images.may_fetch(cluster.state, "node-w1", A)


async def test_adopted_spec_gives_no_access_to_a_secret() -> None:
    cluster = Restored()
    cluster.put(Put(Secret(id="key", name="key", data=b"hunter2")))
    reference = {"SecretID": "key", "SecretName": "key", "File": {"Name": "key"}}
    adopted = cluster.adopt(
        template=json.dumps({"ContainerSpec": {"Image": "web:2", "Secrets": [reference]}})
    )
    assert [file.id for file in adopted.view.container.files] == ["key"]
    sent = asyncio.Queue[Body]()
    session = Session("node-w1", SimpleNamespace(send=sent.put), 0.0)
    assert session.desired_assignments(cluster.state)[adopted.id].desired is TaskState.RUNNING
    await session.send_payloads(cluster.state)
    assert sent.empty()
