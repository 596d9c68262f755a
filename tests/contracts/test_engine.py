"""Contract tests for the Engine port, run against the simulated and a real Engine.

They cover every guarantee in ports/engine.py that the agent relies on. Any difference between the two is a
bug.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from datetime import datetime
from typing import Any

import pytest

from swarmpy.model.labels.lifecycle_hooks import Hook
from swarmpy.ports import (
    Engine,
    EngineError,
    EngineEvent,
    EngineUnavailableError,
    LogQuery,
    NameConflictError,
    ObservedContainer,
)
from tests.contracts.engines import EngineHarness, SimHarness, until


@pytest.fixture(params=["simulated", pytest.param("real", marks=pytest.mark.lab)])
def house(request: pytest.FixtureRequest) -> Iterator[EngineHarness]:
    if request.param == "real":
        real = request.getfixturevalue("real")
        yield real
        real.tidy()
        return
    simulated = SimHarness()
    yield simulated
    simulated.close()


async def launch(
    engine: Engine, house: EngineHarness, persona: str = "serve", name: str = "c1", **more: Any
) -> str:
    key = await engine.create(name, house.body(persona, **more))
    await engine.start(key)
    return key


async def wait_for_state(engine: Engine, key: str, **wanted: Any) -> ObservedContainer:
    """Wait until the container has the `wanted` attributes, and return it."""
    last: list[ObservedContainer] = []

    async def there() -> bool:
        last[:] = [await engine.inspect(key)]
        return all(getattr(last[0], name) == value for name, value in wanted.items())

    try:
        await until(there)
    except AssertionError:
        pytest.fail(f"{wanted} was not reached: {last}")
    return last[0]


@asynccontextmanager
async def watching(engine: Engine, house: EngineHarness) -> AsyncIterator[list[EngineEvent]]:
    """Collect events from now on. If the stream fails, the last entry is the exception."""
    seen: list[Any] = []

    async def watch() -> None:
        try:
            async for event in engine.events():
                seen.append(event)  # noqa: PERF401  keep the events received before the exception
        except EngineError as error:
            seen.append(error)

    task = asyncio.create_task(watch())
    # Create containers until an event arrives, which proves that the subscription is active.
    for number in range(100):
        herald = await engine.create(f"herald{number}", house.body("serve"))
        await engine.remove(herald)
        await asyncio.sleep(0.02)
        if seen:
            break

    async def last_heard() -> bool:
        return (seen[-1].action, seen[-1].container_id) == ("destroy", herald)

    await until(last_heard)
    seen.clear()
    try:
        yield seen
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


# ------------------------------------------------------------ inspection


def test_info_and_version(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        info = await engine.info()
        assert info["OSType"] == "linux"
        assert info["NCPU"] > 0
        assert info["MemTotal"] > 0
        assert info["Name"]
        assert info["ServerVersion"] == (await engine.version())["Version"]
        assert (await engine.version())["ApiVersion"]

    house.run(scenario)


def test_create_shows_in_all_views(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        labels = {"k": "v", "empty": "", "eq": "a=b"}
        key = await engine.create("c1", house.body("serve", Labels=labels))
        other = await engine.create("c2", house.body("serve", Labels={"k": "w"}))
        seen = await engine.inspect(key)
        assert (seen.id, seen.name, seen.state) == (key, "c1", "created")
        assert dict(seen.labels) == labels
        assert (seen.pid, seen.exit_code, seen.error, seen.health, seen.ports) == (0, 0, "", "", ())
        assert (seen.started_at, seen.finished_at, seen.oom_killed) == (0, 0, False)

        async def ids(*wanted: str) -> set[str]:
            return {item.id for item in await engine.containers(wanted)}

        assert await ids() == {key, other}
        assert await ids("k") == {key, other}
        assert await ids("k=v") == {key}
        assert await ids("k=v", "empty") == {key}
        assert await ids("k=v", "empty=") == {key}
        assert await ids("eq=a=b") == {key}
        assert await ids("k=v", "k=w") == set()
        assert await ids("nothing") == set()
        [listed] = await engine.containers(["k=v"])
        assert listed == ObservedContainer(key, "c1", labels, "created", networks=seen.networks)
        await engine.start(key)
        assert await engine.containers(["k=v"]) == [await engine.inspect(key)]
        assert (await engine.inspect("c1")).id == key

    house.run(scenario)


def test_images(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        assert await engine.has_image(house.image)
        assert not await engine.has_image(house.missing)

    house.run(scenario)


# ------------------------------------------------------------ create


def test_duplicate_name_is_a_conflict(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        await engine.create("c1", house.body("serve"))
        with pytest.raises(NameConflictError, match=r"c1.*already in use") as refused:
            await engine.create("c1", house.body("job"))
        assert (refused.value.conflict, refused.value.missing) == (True, False)
        assert not isinstance(refused.value, EngineUnavailableError)

    house.run(scenario)


def test_create_fails_without_image(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        with pytest.raises(EngineError, match=f"No such image: {house.missing}") as refused:
            await engine.create("c1", {"Image": house.missing})
        assert (refused.value.conflict, refused.value.missing) == (False, True)
        assert await engine.containers([]) == []

    house.run(scenario)


def test_missing_objects_are_reported(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        lost = "f" * 64
        for ask in (engine.inspect(lost), engine.start(lost), engine.stop(lost, 1)):
            with pytest.raises(EngineError, match=f"No such container: {lost}") as refused:
                await ask
            assert refused.value.missing
        with pytest.raises(EngineError, match=f"No such container: {lost}") as unread:
            async for _ in engine.logs(lost, LogQuery()):
                pass
        assert unread.value.missing
        await engine.remove(lost)

    house.run(scenario)


# ------------------------------------------------------------ start and stop


def test_container_lifecycle(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        key = await launch(engine, house)
        await engine.start(key)
        running = await engine.inspect(key)
        assert running.state == "running"
        assert running.pid > 0
        assert running.started_at > 0
        await until(lambda: _has_lines(engine, key, 1))  # its SIGTERM handler is now installed
        await engine.stop(key, 10)
        await engine.stop(key, 10)
        ended = await engine.inspect(key)
        assert (ended.state, ended.exit_code, ended.pid, ended.error) == ("exited", 0, 0, "")
        assert ended.finished_at >= ended.started_at == running.started_at
        await engine.start(key)
        again = await engine.inspect(key)
        assert (again.state, again.exit_code) == ("running", 0)
        assert again.started_at > running.started_at

    house.run(scenario)


def test_stopping_unstarted_container_succeeds(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        key = await engine.create("c1", house.body("serve"))
        await engine.stop(key, 1)
        assert (await engine.inspect(key)).state == "created"

    house.run(scenario)


def test_stop_kills_after_grace_period(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        loop = asyncio.get_running_loop()
        # If the requested grace period were ignored, the container's own would outlast the test.
        key = await launch(engine, house, "stubborn", StopTimeout=3600)
        await asyncio.sleep(0.3)
        started = loop.time()
        await engine.stop(key, 1)
        assert loop.time() - started > 0.9
        if isinstance(house, SimHarness):  # in virtual time
            assert loop.time() - started < 10
        ended = await engine.inspect(key)
        assert (ended.state, ended.exit_code, ended.oom_killed) == ("exited", 137, False)

    house.run(scenario)


@pytest.mark.parametrize(("persona", "code"), [("job", 0), ("crash", 3)])
def test_exit_codes(house: EngineHarness, persona: str, code: int) -> None:
    async def scenario(engine: Engine) -> None:
        key = await launch(engine, house, persona)
        ended = await wait_for_state(engine, key, state="exited")
        assert (ended.exit_code, ended.pid, ended.error, ended.oom_killed) == (code, 0, "", False)

    house.run(scenario)


def test_oom_kill_is_reported(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        key = await launch(engine, house, "hungry")
        ended = await wait_for_state(engine, key, state="exited")
        assert (ended.exit_code, ended.oom_killed) == (137, True)

    house.run(scenario)


def test_failed_start_reports_reason_and_stays_created(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        key = await engine.create("c1", house.body("broken"))
        with pytest.raises(EngineError, match="OCI runtime create failed") as refused:
            await engine.start(key)
        assert not refused.value.missing
        assert not isinstance(refused.value, EngineUnavailableError)
        left = await engine.inspect(key)
        assert (left.state, left.pid, left.exit_code) == ("created", 0, 127)
        assert left.error
        assert left.error in str(refused.value)
        [listed] = await engine.containers([])
        assert (listed.id, listed.state) == (key, "created")

    house.run(scenario)


def test_host_ports_are_reported_while_it_runs(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        config = {
            "ExposedPorts": {"80/tcp": {}, "53/udp": {}},
            "HostConfig": {
                "PortBindings": {"80/tcp": [{"HostPort": "8080"}], "53/udp": [{"HostPort": "5353"}]}
            },
        }
        key = await launch(engine, house, **config)
        assert (await engine.inspect(key)).ports == (("tcp", 80, 8080), ("udp", 53, 5353))
        [listed] = [item for item in await engine.container_ports() if item.id == key]
        assert listed.name == (await engine.inspect(key)).name
        assert {(protocol, port) for protocol, _, port in listed.ports} == {("tcp", 8080), ("udp", 5353)}
        second = await engine.create("c2", house.body("serve", **config))
        with pytest.raises(EngineError, match="already allocated"):
            await engine.start(second)
        refused = await engine.inspect(second)
        assert (refused.state, refused.ports) == ("created", ())
        assert "already allocated" in refused.error
        await asyncio.sleep(0.2)
        await engine.stop(key, 5)
        assert (await engine.inspect(key)).ports == ()
        # Engine 29 would start the second again, but without its networks.
        third = await engine.create("c3", house.body("serve", **config))
        await engine.start(third)
        assert len((await engine.inspect(third)).ports) == 2

    house.run(scenario)


# ------------------------------------------------------------ remove


@pytest.mark.parametrize("start", [True, False])
def test_remove_by_force(house: EngineHarness, start: bool) -> None:
    async def scenario(engine: Engine) -> None:
        key = await engine.create("c1", house.body("stubborn"))
        if start:
            await engine.start(key)
        await engine.remove(key)
        with pytest.raises(EngineError):
            await engine.inspect(key)
        assert await engine.containers([]) == []
        await engine.remove(key)
        await engine.create("c1", house.body("serve"))

    house.run(scenario)


def test_concurrent_removal(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        key = await launch(engine, house, "stubborn")
        await asyncio.gather(*(engine.remove(key) for _ in range(4)))
        await until(lambda: _empty(engine))

    house.run(scenario)


async def _empty(engine: Engine) -> bool:
    return not await engine.containers([])


def test_anonymous_volumes_are_removed_with_container(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        key = await launch(engine, house, Volumes={"/data": {}})
        assert house.volumes() == 1
        await engine.remove(key)
        assert house.volumes() == 0

    house.run(scenario)


# ------------------------------------------------------------ health


def test_becomes_healthy(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        key = await launch(engine, house, "probed")
        assert (await engine.inspect(key)).health in ("starting", "healthy")
        seen = await wait_for_state(engine, key, health="healthy")
        assert seen.state == "running"
        assert "fine" in seen.health_log
        await engine.stop(key, 5)
        assert (await engine.inspect(key)).health == ""

    house.run(scenario)


@pytest.mark.parametrize(
    ("persona", "test"),
    [("probed", ["CMD", "true"]), ("probed", ["CMD-SHELL", "sleep 0.2; true"]), ("sick", ["CMD", "false"])],
)
def test_a_check_can_be_run_early(house: EngineHarness, persona: str, test: list[str]) -> None:
    async def scenario(engine: Engine) -> None:
        key = await engine.create("c1", house.body(persona) | {"Healthcheck": {"Test": test}})
        await engine.start(key)
        assert await engine.check_health(key, 0) == (persona == "probed")

    house.run(scenario)


@pytest.mark.parametrize("house", [pytest.param("real", marks=pytest.mark.lab)], indirect=True)
def test_an_early_check_overlaps_no_other(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        check = {"Test": ["CMD-SHELL", "mkdir /ran || exit 0; sleep 600"], "Timeout": 2 * 10**9}
        key = await engine.create("c1", house.body("probed") | {"Healthcheck": check})
        await engine.start(key)
        assert not await engine.check_health(key, 0), "it timed out"
        assert not await engine.check_health(key, 0), "a second run would pass"
        key = await engine.create("c2", house.body("probed") | {"Healthcheck": {"Test": ["CMD", "true"]}})
        await engine.start(key)
        assert not await engine.check_health(key, 60), "the Engine's own is due before it would end"

    house.run(scenario)


def test_a_hook_runs_only_while_its_container_does(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        key = await launch(engine, house, "probed")
        for command, code in (("true", 0), ("false", 1)):
            exec_id = await engine.create_hook(key, Hook(command=(command,)))
            assert await engine.run_hook(exec_id) == await engine.run_hook(exec_id) == (code, "")
        await engine.stop(key, 0)
        with pytest.raises(EngineError) as raised:
            await engine.create_hook(key, Hook(command=("true",)))
        assert raised.value.conflict

    house.run(scenario)


def test_a_hook_outlasts_its_caller_and_is_followed_by_the_next(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        exec_id = await engine.create_hook(await launch(engine, house), Hook(command=("sleep", "3")))
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(engine.run_hook(exec_id), 1)
        assert await engine.run_hook(exec_id) == (0, "")
        with pytest.raises(EngineError) as raised:
            await engine.run_hook("0" * 64)
        assert raised.value.missing

    house.run(scenario)


@pytest.mark.lab
@pytest.mark.full
def test_a_hook_that_prints_without_a_reader_is_awaited(real: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        key = await launch(engine, real, name="printing")
        script = "for _ in 1 2 3 4 5 6 7 8; do echo x; sleep 0.5; done; touch /ended"
        exec_id = await engine.create_hook(key, Hook(command=("sh", "-c", script)))
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(engine.run_hook(exec_id), 1)
        with suppress(EngineError):
            assert await engine.run_hook(exec_id) == (0, ""), "an Engine that keeps the code has the true one"
        check = await engine.create_hook(key, Hook(command=("test", "-e", "/ended")))
        assert await engine.run_hook(check) == (0, "")
        await engine.remove(key)

    real.run(scenario)


def test_becomes_unhealthy(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        async with watching(engine, house) as seen:
            key = await launch(engine, house, "sick")
            sick = await wait_for_state(engine, key, health="unhealthy")
            assert sick.state == "running"
            assert "check failed" in sick.health_log
            await until(lambda: _has_events(seen, key, ["create", "start", "health_status"]))

    house.run(scenario)


async def _has_events(seen: list[Any], key: str, actions: list[str]) -> bool:
    return actions_of(seen, key)[: len(actions)] == actions


def actions_of(seen: list[Any], key: str) -> list[str]:
    """Return a container's changes of state. The signals that lead to them vary."""
    actions = (item.action for item in seen if isinstance(item, EngineEvent) and item.container_id == key)
    return [action for action in actions if action != "kill"]


# ------------------------------------------------------------ events


def test_lifecycle_events_are_ordered(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        async with watching(engine, house) as seen:
            job = await launch(engine, house, "job")
            served = await launch(engine, house, "serve", "c2")
            await wait_for_state(engine, job, state="exited")
            await engine.remove(job)
            await engine.remove(served)
            life = ["create", "start", "die", "destroy"]
            await until(lambda: _has_events(seen, job, life))
            await until(lambda: _has_events(seen, served, life))
            assert all(item.labels["k"] == "v" for item in seen)
            assert actions_of(seen, job) == actions_of(seen, served) == life

    house.run(scenario)


def test_killed_container_emits_event(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        async with watching(engine, house) as seen:
            key = await launch(engine, house)
            house.kill_container(key)
            await until(lambda: _has_events(seen, key, ["create", "start", "die"]))
            assert (await engine.inspect(key)).exit_code == 137

    house.run(scenario)


def test_state_is_current_when_event_arrives(house: EngineHarness) -> None:
    """A read after an event reflects that event: the adapter returns no stale cached state."""

    async def scenario(engine: Engine) -> None:
        async with watching(engine, house) as seen:
            key = await launch(engine, house)
            await engine.containers(["k=v"])
            house.kill_container(key)
            await until(lambda: _has_events(seen, key, ["create", "start", "die"]))
            (one,) = await engine.containers(["k=v"])
            assert (one.state, one.exit_code) == ("exited", 137)

    house.run(scenario)


def test_event_subscribers_are_released(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        async with watching(engine, house) as one, watching(engine, house) as two:
            key = await launch(engine, house)
            for seen in (one, two):
                await until(lambda seen=seen: _has_events(seen, key, ["create", "start"]))
        await until(lambda: _is_idle(house))

    house.run(scenario)


async def _is_idle(house: EngineHarness) -> bool:
    return house.under_way() == 0


# ------------------------------------------------------------ logs


async def read(engine: Engine, key: str, **query: Any) -> list[tuple[str, bytes]]:
    return [(frame.stream, frame.data) async for frame in engine.logs(key, LogQuery(**query))]


def test_logs_by_stream_and_tail(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        key = await launch(engine, house, "talker")
        await until(lambda: _has_lines(engine, key, 3))
        out = [("stdout", b"out 1\n"), ("stdout", b"out 2\n")]
        err = [("stderr", b"err 1\n")]
        everything = await read(engine, key)
        assert sorted(everything) == sorted(out + err)
        assert everything[-1] == out[-1]
        assert await read(engine, key, stderr=False) == out
        assert await read(engine, key, stdout=False) == err
        assert await read(engine, key, tail=1) == out[1:]
        assert await read(engine, key, tail=0) == []
        assert len(await read(engine, key, tail=100)) == 3

    house.run(scenario)


async def _has_lines(engine: Engine, key: str, count: int) -> bool:
    return len(await read(engine, key)) >= count


def test_logs_since_and_timestamps(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        key = await launch(engine, house, "talker")
        await until(lambda: _has_lines(engine, key, 3))
        frames = [frame async for frame in engine.logs(key, LogQuery(timestamps=True))]
        assert all(frame.data in (b"out 1\n", b"out 2\n", b"err 1\n") for frame in frames)
        assert all(frame.time[10] == "T" and frame.time.endswith("Z") for frame in frames)
        started = (await engine.inspect(key)).started_at
        [last] = [frame.time for frame in frames if frame.data == b"out 2\n"]
        seconds = int(datetime.fromisoformat(last).timestamp())
        just_before = seconds * 10**9 + int(last[20:-1].ljust(9, "0")) - 1000
        later = await read(engine, key, since=just_before)
        assert [data for stream, data in later if stream == "stdout"] == [b"out 2\n"]
        assert await read(engine, key, since=started + 3_600_000_000_000) == []
        assert len(await read(engine, key, since=started - 1_000_000_000)) == 3

    house.run(scenario)


def test_exited_container_starts_again_under_another_name(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        key = await launch(engine, house, "talker")
        await until(lambda: _has_lines(engine, key, 3))
        await engine.stop(key, 0)
        before = await engine.inspect(key)
        await engine.rename(key, f"{before.name}-again")
        assert [one.name for one in await engine.containers([]) if one.id == key] == [f"{before.name}-again"]
        assert (await engine.inspect(key)).finished_at == before.finished_at > 0
        await engine.start(key)
        await until(lambda: _has_lines(engine, key, 6))
        assert len(await read(engine, key, until=before.finished_at + 1)) == 3
        assert len(await read(engine, key, since=before.finished_at + 1)) == 3
        await engine.stop(key, 0)
        assert (await engine.inspect(key)).finished_at > before.finished_at
        with pytest.raises(EngineError) as refused:
            await engine.rename("0" * 64, "other")
        assert refused.value.missing

    house.run(scenario)


def test_followed_logs_end_with_the_container(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        key = await launch(engine, house, "talker")
        following = asyncio.create_task(read(engine, key, follow=True))
        await until(lambda: _has_lines(engine, key, 3))
        assert not following.done()
        await engine.stop(key, 5)
        async with asyncio.timeout(10):
            lines = await following
        assert sorted(data for _, data in lines) == [b"err 1\n", b"out 1\n", b"out 2\n"]
        assert await read(engine, key, follow=True) == lines

    house.run(scenario)


def test_followed_logs_fail_when_engine_dies(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        key = await launch(engine, house)
        following = asyncio.create_task(read(engine, key, follow=True))
        await until(lambda: _has_lines(engine, key, 1))
        await asyncio.sleep(0.2)
        assert not following.done()
        house.kill()
        with pytest.raises(EngineUnavailableError):
            await asyncio.wait_for(following, 10)

    house.run(scenario)


# ------------------------------------------------------------ pull


def test_a_missing_image_cannot_be_pulled(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        with pytest.raises(EngineError, match=house.missing.rpartition(":")[0]) as refused:
            await engine.pull(house.missing)
        assert not isinstance(refused.value, EngineUnavailableError)
        assert not await engine.has_image(house.missing)

    house.run(scenario)


def test_registry_outage_is_not_an_engine_outage(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        with pytest.raises(EngineError, match=f"{house.unreachable}.*connection refused") as refused:
            await engine.pull(house.unreachable)
        assert not isinstance(refused.value, EngineUnavailableError)

    house.run(scenario)


def test_cancelled_pull_ends(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        if isinstance(house, SimHarness):
            house.daemon.pull_time = (30, 60)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(engine.pull(house.slow), 0.5)
        await until(lambda: _is_idle(house))
        if isinstance(house, SimHarness):
            await asyncio.sleep(100)
        assert not await engine.has_image(house.slow)

    house.run(scenario)


def test_pull_fails_when_engine_dies(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        if isinstance(house, SimHarness):
            house.daemon.pull_time = (30, 60)
        pulling = asyncio.create_task(engine.pull(house.slow))
        await asyncio.sleep(0.5)
        house.kill()
        house.revive()
        with pytest.raises(EngineUnavailableError):
            await asyncio.wait_for(pulling, 10)

    house.run(scenario)


# ------------------------------------------------------------ Engine unavailable


async def call_every_method(engine: Engine, key: str, image: str) -> list[BaseException | Any]:
    """Call every method and return the results or exceptions."""

    async def first(stream: AsyncIterator[Any]) -> Any:
        async for item in stream:
            return item
        return None

    return await asyncio.gather(
        engine.info(), engine.version(), engine.containers([]), engine.inspect(key), engine.has_image(image),
        engine.pull(image), engine.create("c9", {"Image": image}), engine.start(key), engine.stop(key, 1),
        engine.remove(key), first(engine.events()), first(engine.logs(key, LogQuery())),
        return_exceptions=True,
    )  # fmt: skip


def test_every_method_reports_engine_unavailable(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        key = await launch(engine, house)
        before = await engine.inspect(key)
        house.kill()
        for answer in await asyncio.wait_for(call_every_method(engine, key, house.image), 10):
            assert isinstance(answer, EngineUnavailableError)
            assert "container engine" in str(answer)
            assert "is not responding" in str(answer)
        house.revive()
        after = await engine.inspect(key)
        assert (after.state, after.pid, after.started_at) == ("running", before.pid, before.started_at)

    house.run(scenario)


def test_engine_crash_ends_events_and_keeps_containers(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        config = {
            "ExposedPorts": {"80/tcp": {}},
            "HostConfig": {"PortBindings": {"80/tcp": [{"HostPort": "8080"}]}},
        }
        served = await launch(engine, house, **config)
        done = await launch(engine, house, "crash", "c2")
        idle = await engine.create("c3", house.body("serve"))
        await wait_for_state(engine, done, state="exited")
        before = {item.id: item for item in await engine.containers(["k=v"])}
        async with watching(engine, house) as seen:
            house.kill()
            await until(lambda: _ended(seen))
            assert [type(item) for item in seen] == [EngineUnavailableError]
        house.revive()
        after = {item.id: item for item in await engine.containers(["k=v"])}
        assert after == before
        assert set(after) == {served, done, idle}
        async with watching(engine, house) as seen:
            await engine.stop(served, 5)
            await until(lambda: _has_events(seen, served, ["die"]))
        assert (await engine.inspect(served)).exit_code == 0

    house.run(scenario)


async def _ended(seen: list[Any]) -> bool:
    return bool(seen) and isinstance(seen[-1], EngineError)


def test_pending_stop_fails_when_engine_dies(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        key = await launch(engine, house, "stubborn")
        await asyncio.sleep(0.3)
        stopping = asyncio.create_task(engine.stop(key, 60))
        await asyncio.sleep(0.3)
        house.kill()
        house.revive()
        with pytest.raises(EngineUnavailableError):
            await asyncio.wait_for(stopping, 10)

    house.run(scenario)


def test_hung_engine_blocks_only_its_callers(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        key = await launch(engine, house)
        house.freeze()
        answers = asyncio.create_task(call_every_method(engine, key, house.image))
        await asyncio.sleep(0.5)
        assert not answers.done()
        answers.cancel()
        await asyncio.gather(answers, return_exceptions=True)
        for ask in (engine.info(), engine.containers([]), engine.inspect(key)):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(ask, 0.1)
        house.thaw()
        assert await engine.info()
        await until(lambda: _is_idle(house))

    house.run(scenario)


def test_hung_engine_answers_after_resuming(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        key = await launch(engine, house)
        house.freeze()
        looking = asyncio.create_task(engine.inspect(key))
        await asyncio.sleep(0.3)
        assert not looking.done()
        house.thaw()
        assert (await asyncio.wait_for(looking, 10)).state == "running"

    house.run(scenario)


def test_cancelled_request_may_still_take_effect(house: EngineHarness) -> None:
    """A retry must expect a conflict with the cancelled attempt."""

    async def scenario(engine: Engine) -> None:
        house.freeze()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(engine.create("c1", house.body("serve")), 0.3)
        house.thaw()
        await until(lambda: _was_created(engine))

    house.run(scenario)


async def _was_created(engine: Engine) -> bool:
    return [item.name for item in await engine.containers([])] == ["c1"]


def test_usage_counts_only_running_containers(house: EngineHarness) -> None:
    async def scenario(engine: Engine) -> None:
        key = await launch(engine, house)
        await asyncio.sleep(0.1)
        first, second = await engine.usage(key), await engine.usage(key)
        assert first is not None
        assert second is not None
        assert first.at < second.at
        assert 0 < first.cpu_time <= second.cpu_time
        assert min(second.memory_bytes, second.pids) > 0
        await engine.stop(key, 0)
        assert await engine.usage(key) is None
        await engine.remove(key)
        assert await engine.usage(key) is None

    house.run(scenario)
