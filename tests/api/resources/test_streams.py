"""Log and event streams: framing, following, filters, replay and disconnects."""

import asyncio
import json

from hypothesis import given
from hypothesis import strategies as st

from swarmpy.api.resources.events import diff_events
from swarmpy.api.resources.logs import format_lines, mux_frame
from swarmpy.model.objects import Service
from swarmpy.ports import TaskLogFrame
from swarmpy.state.changes import Delete, Put
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.serialization import load, save
from tests.api.conftest import SPEC, Rig
from tests.api.fakes import FakeControl


def frame(
    task: str, data: bytes, *, stream: str = "stdout", time: str = "", problem: str = ""
) -> TaskLogFrame:
    return TaskLogFrame(task, "n" * 25, "s" * 25, stream, data, time, problem)


async def first_task(rig: Rig) -> str:
    await rig.create()
    return next(iter(rig.control.current.tasks)).id


async def test_lines_are_framed(rig: Rig) -> None:
    task = await first_task(rig)
    rig.control.frames = [frame(task, b"a\nb\n"), frame(task, b"c\n", stream="stderr")]
    async with rig.session.get("http://d/v1.42/services/web/logs") as reply:
        assert reply.status == 400  # newer than the Engine
    async with rig.session.get("http://d/v1.41/services/web/logs?stdout=1&stderr=1&tail=all") as reply:
        assert "Content-Type" not in reply.headers or "docker" not in reply.headers["Content-Type"]
        assert await reply.read() == mux_frame(1, b"a\n") + mux_frame(1, b"b\n") + mux_frame(2, b"c\n")
    assert rig.control.queries[-1].tail == -1


async def test_details_follow_timestamp(rig: Rig) -> None:
    task = await first_task(rig)
    rig.control.frames = [frame(task, b"a\n", time="2024-01-01T00:00:00Z")]
    source = f"com.docker.swarm.node.id={'n' * 25},com.docker.swarm.service.id={'s' * 25}"
    line = f"2024-01-01T00:00:00Z {source},com.docker.swarm.task.id={task} a\n"
    url = f"http://d/tasks/{task}/logs?stdout=1&details=1&timestamps=1&tail=5"
    async with rig.session.get(url) as reply:
        assert await reply.read() == mux_frame(1, line.encode())
    query = rig.control.queries[-1]
    assert (query.tail, query.timestamps, query.stderr) == (5, True, False)


async def test_tty_output_is_not_framed(rig: Rig) -> None:
    await rig.create(TaskTemplate={"ContainerSpec": {"Image": "x", "TTY": True}})
    task = next(iter(rig.control.current.tasks)).id
    rig.control.frames = [frame(task, b"raw\r\n")]
    async with rig.session.get("http://d/services/web/logs?stdout=1") as reply:
        assert await reply.read() == b"raw\r\n"


async def test_incomplete_logs_end_with_warning(rig: Rig) -> None:
    task = await first_task(rig)
    rig.control.frames = [frame(task, b"", problem="node n is not available"), frame(task, b"a\n")]
    async with rig.session.get("http://d/services/web/logs?stdout=1") as reply:
        data = await reply.read()
    assert data.startswith(mux_frame(1, b"a\n") + b"\x03")
    assert b"incomplete log stream" in data
    assert b"node n is not available" in data


async def test_follow_flushes_includes_new_tasks_and_ends_on_disconnect(rig: Rig) -> None:
    task = await first_task(rig)
    reply = await rig.session.get("http://d/services/web/logs?stdout=1&follow=1")
    await rig.control.follow.put(frame(task, b"now\n"))
    assert await reply.content.readexactly(12) == mux_frame(1, b"now\n")
    _, shown = await rig.call("GET", "/services/web")
    spec = {**shown["Spec"], "Mode": {"Replicated": {"Replicas": 4}}}
    await rig.call("POST", f"/services/web/update?version={shown['Version']['Index']}", spec)
    await rig.control.readers(2)
    reply.close()
    await rig.control.readers(0)


@given(st.binary(max_size=200), st.booleans())
def test_framing_loses_nothing(data: bytes, details: bool) -> None:
    pieces = list(format_lines(frame("t" * 25, data), details=details))
    joined = b"".join(line.split(b" ", 1)[1] if details else line for _, line in pieces)
    assert joined == data
    assert all(b"\n" not in line[:-1] for _, line in pieces)


async def test_events_of_both_sources_in_one_stream(rig: Rig) -> None:
    reply = await rig.session.get("http://d/v1.41/events")
    await rig.engine.events.put(b'{"Type":"container","scope":"local"}\n')
    assert json.loads(await reply.content.readline())["scope"] == "local"
    key = await rig.create()
    event = json.loads(await reply.content.readline())
    assert event["Actor"] == {"ID": key, "Attributes": {"name": "web"}}
    assert (event["Type"], event["Action"], event["scope"]) == ("service", "create", "swarm")
    assert event["timeNano"] // 10**9 == event["time"]
    reply.close()
    await asyncio.wait_for(rig.engine.hung_up.wait(), 5)


async def test_event_stream_ends_when_engine_stops(rig: Rig) -> None:
    """A stream that stayed open would silently miss all container events."""
    reply = await rig.session.get("http://d/v1.41/events")
    await rig.engine.events.put(b'{"Type":"container","scope":"local"}\n')
    assert json.loads(await reply.content.readline())["scope"] == "local"
    await rig.engine.stop()
    async with asyncio.timeout(5):
        assert await reply.content.read() == b""


async def test_event_attributes_and_filters(rig: Rig) -> None:
    url = 'http://d/events?filters={"type":["service"],"event":["update"]}'
    reply = await rig.session.get(url)
    await rig.create()
    _, shown = await rig.call("GET", "/services/web")
    spec = {**shown["Spec"], "Mode": {"Replicated": {"Replicas": 3}}}
    spec["TaskTemplate"] = {**spec["TaskTemplate"], "ContainerSpec": {"Image": "nginx:2"}}
    await rig.call("POST", f"/services/web/update?version={shown['Version']['Index']}", spec)
    event = json.loads(await reply.content.readline())
    wanted = {
        "name": "web",
        "image.old": "nginx:1.25",
        "image.new": "nginx:2",
        "replicas.old": "2",
        "replicas.new": "3",
    }
    assert wanted.items() <= event["Actor"]["Attributes"].items()  # the update state may be included too
    reply.close()


async def test_short_lived_object_produces_events(rig: Rig) -> None:
    """A service that is created and removed in one event loop iteration must produce both events."""
    reply = await rig.session.get('http://d/events?filters={"type":["service"]}')
    service = Service(id="short".ljust(25, "0"), name="short", spec=json.dumps(SPEC))
    rig.control.evolve([Put(service)])
    rig.control.evolve([Put(service)])
    rig.control.evolve([Delete("service", service.id)])
    told = [json.loads(await reply.content.readline())["Action"] for _ in range(3)]
    assert told == ["create", "update", "remove"]
    reply.close()


async def test_snapshot_produces_no_events_for_unchanged_objects(rig: Rig) -> None:
    """A lagging manager that installs a snapshot must not report every node and service as updated."""
    key = await rig.create()
    old = rig.control.current
    new = load(save(old)).with_changes([Put(old.services[key])], old.version + 1)
    assert [(event["Action"], event["Actor"]["ID"]) for event in diff_events(old, new)] == [("update", key)]


async def test_no_event_is_missed_after_response_headers(rig: Rig) -> None:
    """The hub must be watching before the client starts to make changes."""
    rig.local.control_plane = control = FakeControl()
    read, asked, answered = control.read_state, asyncio.Event(), asyncio.Event()

    async def slow() -> ClusterState:
        asked.set()
        await answered.wait()
        return await read()

    control.read_state = slow  # type: ignore[method-assign]  # slow read
    opening = asyncio.create_task(rig.session.get("http://d/events"))
    await asked.wait()
    await asyncio.sleep(0.05)
    assert not opening.done()
    answered.set()
    reply = await opening
    control.evolve([Put(Service(id="s".ljust(25, "0"), name="new", spec=json.dumps(SPEC)))])
    assert json.loads(await reply.content.readline())["Actor"]["Attributes"]["name"] == "new"
    reply.close()


async def test_no_event_falls_between_history_and_stream(rig: Rig) -> None:
    """Events must not be lost when the cluster time is a minute ahead of the local clock."""
    seen = rig.server._events.subscribe()
    await rig.call("GET", "/nodes")  # starts the event hub
    await rig.create()
    await seen.get()
    rig.clock.time -= 60 * 10**9
    reply = await rig.session.get('http://d/events?since=1&filters={"type":["service"],"event":["create"]}')
    rig.control.evolve([Put(Service(id="s".ljust(25, "0"), name="new", spec=json.dumps(SPEC)))])
    async with asyncio.timeout(5):
        events = [json.loads(await reply.content.readline()) for _ in range(3)]  # one is from the Engine
    told = [event["Actor"]["Attributes"]["name"] for event in events if event["scope"] == "swarm"]
    assert told == ["web", "new"]
    reply.close()


async def test_history_is_merged_by_time_and_ends(rig: Rig) -> None:
    seen = rig.server._events.subscribe()
    await rig.call("GET", "/nodes")  # starts the event hub
    await rig.create()
    await seen.get()
    rig.clock.time += 10**12
    until = rig.clock.time // 10**9
    async with rig.session.get(f"http://d/events?since=1&until={until}") as reply:
        events = [json.loads(line) for line in (await reply.text()).splitlines()]
    assert [event["scope"] for event in events][:2] == ["local", "swarm"]


async def test_events_without_engine_and_on_workers(rig: Rig) -> None:
    await rig.engine.stop()
    reply = await rig.session.get("http://d/events")
    await rig.create()
    assert json.loads(await reply.content.readline())["Type"] == "service"
    reply.close()
    rig.local.become("active")
    status, body = await rig.call("GET", "/events")
    assert (status, "is not responding" in body["message"]) == (503, True)
    status, body = await rig.call("POST", "/services/create", SPEC)
    assert (status, "Worker nodes can't be used" in body["message"]) == (503, True)


async def test_stack_logs_are_framed_and_follow_later_services(rig: Rig) -> None:
    labels, url = {"com.docker.stack.namespace": "s"}, "http://d/swarmpy/v1/stacks/s/logs?stdout=1"
    await rig.create(Name="outside")
    assert (await rig.call("GET", url.removeprefix("http://d")))[0] == 404
    key = await rig.create(Labels=labels, TaskTemplate={"ContainerSpec": {"Image": "x", "TTY": True}})
    assert (await rig.call("GET", url.removeprefix("http://d") + "&services=outside"))[0] == 404
    reply = await rig.session.get(url + "&follow=1")
    await rig.control.follow.put(frame(rig.control.current.tasks_of(key)[0].id, b"now\n"))
    assert await reply.content.readexactly(12) == mux_frame(1, b"now\n")
    await rig.create(Name="later", Labels=labels)
    await rig.control.readers(2)
    for name in ("web", "later"):
        await rig.call("DELETE", f"/services/{name}")
    assert await reply.read() == b""
