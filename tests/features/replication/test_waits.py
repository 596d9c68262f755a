"""Commands, releases and dependent services wait for a conversion.

Whole daemons convert a volume in virtual time. The real API then serves their states to the CLI's waits.
"""

import asyncio
import io
import json
from functools import cache, partial
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from swarmpy.cli.commands.service.waiting.outcome import read_status
from swarmpy.cli.commands.service.waiting.progress import ServiceProgress
from swarmpy.cli.commands.service.waiting.rollout import RolloutProgress
from swarmpy.cli.format.progress import ProgressWriter
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import Client
from swarmpy.features.replication.port import ReplicaError
from swarmpy.features.stacks.plan import deploy as stacks
from swarmpy.features.stacks.plan.releases import steps
from swarmpy.model import commands as c
from swarmpy.model.labels import NAMESPACE_LABEL, dependencies
from swarmpy.model.labels.replication import LABEL, MIN_SIZE
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.limits import PENDING_TIMEOUT
from swarmpy.model.objects import Release
from swarmpy.model.specs import SECOND
from swarmpy.plan.access.admission import admit_step
from swarmpy.plan.admission.admit import CORE
from swarmpy.sim.fakes.replication import SimReplicas
from swarmpy.state.changes import Put
from tests.api.conftest import rig  # noqa: F401  a fixture
from tests.features.replication.harness import play, relabel, story

IN_STACK = {NAMESPACE_LABEL: "shop"}
REPLICATED = {LABEL: "data=64M"}


def slow_copies():
    """Each pass takes longer than a task may otherwise be pending."""
    copy_in = SimReplicas.copy_in

    async def slowly(self, copy_id):
        await asyncio.sleep(PENDING_TIMEOUT + 15)
        await copy_in(self, copy_id)

    return patch.object(SimReplicas, "copy_in", slowly)


def failing_copies():
    return patch.object(SimReplicas, "copy_in", side_effect=ReplicaError("No space left on device"))


def is_finished(state):
    volume = state.replicated_named("data")
    tasks = [
        one for one in state.tasks_of(state.service_named("notes").id) if one.desired <= TaskState.RUNNING
    ]
    is_running = [task.status.state for task in tasks] == [TaskState.RUNNING]
    return is_running and volume is not None and [copy.current for copy in volume.copies] == [True, True]


@cache
def recorded(copies):
    """Return every state from the addition of the label on, and one for each ten seconds in between."""
    states = []

    async def convert(cluster):
        cluster._stores[0].watch(lambda _, new: states.append(new))
        await relabel(cluster, "notes", REPLICATED)
        began = cluster.state.at
        for tick in range(1, 19):
            await asyncio.sleep(10)
            states.append(cluster.state.with_changes([], at=began + tick * 10 * SECOND))

    with copies():
        play(convert, service="notes")
    return [state for state in states if LABEL in state.service_named("notes").spec]


def service_wait(client, _key, writer, now):
    return partial(ServiceProgress("notes", writer, now).poll, client)


def stack_wait(client, key, writer, now):
    progress = RolloutProgress()

    def poll():
        progress.observe(read_status(client, key), now())
        writer.update_line("notes", progress.text)
        if progress.failed:
            raise CommandError(progress.text)
        return progress.done

    return poll


async def replay(api, wait, copies):
    """Return the state in which the wait ends, and its output."""
    states = await asyncio.to_thread(recorded, copies)
    output = io.StringIO()
    key = states[0].service_named("notes").id
    writer = ProgressWriter(output, plain=True)
    poll = wait(Client(f"unix://{api.socket}"), key, writer, lambda: api.control.current.at / SECOND)
    for state in states:
        api.control.current = state
        if await asyncio.to_thread(poll):
            return state, output.getvalue()
    pytest.fail(f"the wait did not end:\n{output.getvalue()}")


@pytest.mark.parametrize("wait", [service_wait, stack_wait])
async def test_a_wait_announces_the_stop_and_ends_with_the_task_on_two_copies(rig, wait):  # noqa: F811  the fixture
    state, output = await replay(rig, wait, slow_copies)
    assert is_finished(state)
    assert output.index("its tasks will stop") < output.index("its tasks are stopped")


@pytest.mark.parametrize("wait", [service_wait, stack_wait])
async def test_a_wait_fails_with_the_obstacle(rig, wait):  # noqa: F811  the fixture
    with pytest.raises(CommandError, match=r"volume data cannot be replicated yet: .*No space left"):
        await replay(rig, wait, failing_copies)


async def test_a_stalled_conversion_after_a_restore_is_only_a_warning(rig):  # noqa: F811  the fixture
    state = (await asyncio.to_thread(recorded, failing_copies))[-1]
    restored = replace(state.replicated_named("data"), capacity=MIN_SIZE)
    rig.control.current = state.with_changes([Put(restored)], at=state.at)
    _, reply = await rig.call("POST", "/swarmpy/v1/progress", {"Services": [state.service_named("notes").id]})
    [status] = reply["services"]
    assert status["converged"]
    assert "cannot be replicated yet" in status["warnings"][0]


async def test_volume_replicate_waits_for_a_copy_that_catches_up(rig):  # noqa: F811  the fixture
    state = (await asyncio.to_thread(recorded, slow_copies))[-1]
    whole = state.replicated_named("data")
    behind = replace(whole.secondary, current=False, state="syncing", progress=40)
    rig.control.current = state.with_changes([Put(replace(whole, copies=(whole.copies[0], behind)))])
    async with rig.session.post(
        f"http://localhost/swarmpy/v1/volumes/data/replication?size={MIN_SIZE}"
    ) as reply:
        assert b"to catch up: 40%" in await reply.content.readline()
        rig.control.evolve([Put(whole)])
        assert (await reply.content.read()).count(b"is current") == 2


@story(service="notes")
async def test_each_request_for_a_conversion_announces_the_stop(cluster):
    announcement = "the conversion of volume data will stop service notes"
    command = c.ReplicateVolume(id="v", name="data", size=MIN_SIZE, node_id=cluster.task().node_id)
    assert announcement in str((await cluster.submit(command)).warnings)
    await cluster.until(lambda: is_finished(cluster.state))
    assert announcement in str((await cluster.submit(replace(command, size=0))).warnings)
    await cluster.until(lambda: not cluster.state.replicated_volumes.rows and cluster.task().node_id)
    assert announcement in str((await relabel(cluster, "notes", REPLICATED)).warnings)
    await cluster.until(lambda: is_finished(cluster.state))
    assert announcement not in str((await relabel(cluster, "notes", {LABEL: "data=1G"})).warnings)


async def release(cluster, labels):
    """Deploy `notes` and a new service that depends on it as a followed stack would, and return the outcome."""
    await asyncio.sleep(10)
    state, key = cluster.state, cluster._new_id()
    notes = json.loads(state.service_named("notes").spec) | {"Labels": IN_STACK | labels}
    web = {
        "Name": "web",
        "Labels": IN_STACK | {dependencies.LABEL: "notes:healthy"},
        "TaskTemplate": {"ContainerSpec": {"Image": "web:1"}},
    }
    stack = stacks.Stack("shop", services=((json.dumps(notes), ""), (json.dumps(web), "")))
    planned = steps.from_plan(stacks.plan(state.at, state, stack, key, admit=partial(admit_step, CORE)))
    await cluster.submit(
        c.StartRelease(release=Release(id=key, stack="shop", atomic=True, steps=steps.encode(planned)))
    )
    await cluster.until(lambda: cluster.state.releases[key].state != "running", within=200)
    return cluster.state.releases[key]


@story(service="notes")
async def test_a_release_and_a_dependent_service_wait_for_the_conversion(cluster):
    await relabel(cluster, "notes", IN_STACK)
    with slow_copies():
        outcome = await release(cluster, REPLICATED)
    assert outcome.state == "succeeded", outcome.reason
    assert is_finished(cluster.state)
    [web] = cluster.state.tasks_of(cluster.state.service_named("web").id)
    assert web.created_at > cluster.stage.volume.since


@story(service="notes")
async def test_a_release_whose_conversion_stalls_is_rolled_back_without_a_stop(cluster):
    await relabel(cluster, "notes", IN_STACK)
    task = cluster.task()
    with failing_copies():
        outcome = await release(cluster, REPLICATED)
        assert outcome.state == "failed"
        assert "No space left" in outcome.reason
        await cluster.until(lambda: not cluster.state.replicated_volumes.rows)
    assert cluster.state.tasks[task.id].desired is TaskState.RUNNING


@story(service="notes")
async def test_a_conversion_that_stalled_earlier_fails_no_release(cluster):
    with failing_copies():
        await relabel(cluster, "notes", IN_STACK | REPLICATED)
        assert (await release(cluster, REPLICATED)).state == "succeeded"
