"""Service progress output, paused updates, interrupts and log following."""

import asyncio
import copy
import io
import signal
import struct
import subprocess
import sys
import threading
import time
from typing import Any

import pytest
from msgspec.structs import replace

from swarmpy.cli.commands.service.waiting.progress import ServiceProgress
from swarmpy.cli.format.progress import ProgressWriter, render_bar
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.cli.parser.times import parse_time
from swarmpy.client.api import Client
from swarmpy.client.frames import read_frames
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import TaskStatus
from swarmpy.state.changes import Put
from tests.api.conftest import Rig, rig  # noqa: F401  a fixture
from tests.cli.conftest import Run, start
from tests.cli.fake_cluster import NODE_X
from tests.cli.fake_swarm_daemon import NODE_M, FakeDaemon, Handler

QUICK = ("--update-monitor", "10ms", "--no-resolve-image")


def drop_repeats(text: str) -> list[str]:
    """Drop lines that repeat their key's previous text, as docker reprints unchanged lines."""
    said: dict[str, str] = {}
    news = []
    for line in text.splitlines():
        subject = line.partition(":")[0]
        if said.get(subject) != line:
            news.append(line)
        said[subject] = line
    return news


@pytest.mark.parametrize("flags", [("--replicas", "2"), ("--mode", "global"), ("--replicas", "21"),
                                   ("--replicas", "0"), ("--quiet", "--replicas", "1")])  # fmt: skip
def test_create_progress_matches_docker(
    flags: tuple[str, ...], daemon: FakeDaemon, swarmpy: Run, docker: Run
) -> None:
    shown = []
    for run in (docker, swarmpy):
        daemon.cluster.services.clear()
        daemon.cluster.tasks.clear()
        daemon.cluster.index = 100
        done = run("service", "create", *QUICK, *flags, "nginx:1")
        shown.append((done.code, drop_repeats(done.out), done.err))
    assert shown[1] == shown[0]


STATUSES = [
    {"State": "paused", "Message": "update paused due to failure"},
    {"State": "rollback_paused", "Message": "rollback paused"},
    {"State": "rollback_completed", "Message": "rollback completed"},
    {"State": "rollback_started", "Message": "rolling back"},
    {"State": "completed", "Message": "update completed"},
]


@pytest.mark.parametrize("status", STATUSES, ids=lambda status: status["State"])
def test_update_status_ends_wait_like_docker(status: dict[str, str], daemon: FakeDaemon, swarmpy: Run,
                                               docker: Run) -> None:  # fmt: skip
    shown = []
    for run in (docker, swarmpy):
        daemon.cluster.services.clear()
        daemon.cluster.tasks.clear()
        service = daemon.cluster.create({
            "Name": "a", "TaskTemplate": {"ContainerSpec": {"Image": "nginx:1"}},
            "Mode": {"Replicated": {"Replicas": 1}}, "UpdateConfig": {"Monitor": 10000000}})  # fmt: skip
        daemon.cluster.services[service["ID"]]["UpdateStatus"] = copy.deepcopy(status)
        done = run("service", "update", "--force", "a")
        errors = [
            line for line in done.err.splitlines() if not line.startswith("Warning: ")
        ]  # only swarmpy's
        shown.append((done.code, drop_repeats(done.out), errors))
    if status["State"] in ("rollback_started", "rollback_completed"):  # there Docker exits with 0
        shown[0] = (1, shown[0][1], ["service update rolled back: a keeps its previous spec"])
    assert shown[1] == shown[0]


def test_the_wait_outlasts_the_monitor_period_while_requests_are_judged(
    daemon: FakeDaemon, monkeypatch
) -> None:
    spec = {"Name": "a", "TaskTemplate": {}, "Mode": {"Replicated": {"Replicas": 1}}}
    daemon.cluster.services[daemon.cluster.create(spec)["ID"]]["UpdateStatus"] = {"State": "updating"}
    status = {"update": {"state": "updating", "judging": "3 of 9 requests failed"}}
    status |= {"job": False, "total": 1, "pending": ""}
    monkeypatch.setattr("swarmpy.cli.commands.service.waiting.progress.read_status", lambda *_: status)
    stream, clock = io.StringIO(), iter(range(1000))
    watch = ServiceProgress("a", ProgressWriter(stream, plain=True), lambda: next(clock))
    client = Client(daemon.host)
    assert not any(watch.poll(client) for _ in range(20))
    assert stream.getvalue().endswith("waiting for a verdict: 3 of 9 requests failed\n")


def test_update_completed_between_polls_is_still_verified(daemon: FakeDaemon) -> None:
    """Without its own monitor period, an update completes when its last task runs, but the CLI must still
    verify it.
    """
    service = daemon.cluster.create({
        "Name": "a", "TaskTemplate": {}, "Mode": {"Replicated": {"Replicas": 1}},
        "UpdateConfig": {"Monitor": 10000000}})  # fmt: skip
    kept = daemon.cluster.services[service["ID"]]
    daemon.cluster.stuck, kept["UpdateStatus"] = True, {"State": "updating"}
    stream, clock = io.StringIO(), iter(range(100))
    watch = ServiceProgress("a", ProgressWriter(stream, plain=True), lambda: next(clock))
    client = Client(daemon.host)
    assert not watch.poll(client)
    next(iter(daemon.cluster.tasks.values()))["Status"]["State"] = "running"
    kept["UpdateStatus"] = {"State": "completed"}
    while not watch.poll(client):
        pass
    assert "overall progress: 1 out of 1 tasks" in stream.getvalue()
    assert stream.getvalue().splitlines()[-1] == "verify: Service a converged"


@pytest.mark.parametrize(("condition", "ends"), [("none", True), ("on-failure", True), ("any", False)])
async def test_wait_ends_when_all_tasks_have_finished_for_good(rig: Rig, condition: str, ends: bool) -> None:  # noqa: F811  the imported fixture
    template = {"ContainerSpec": {"Image": "x"}, "RestartPolicy": {"Condition": condition}}
    service = await rig.create(TaskTemplate=template, Mode={"Replicated": {"Replicas": 2}})
    stream, client = io.StringIO(), Client(f"unix://{rig.socket}")
    watch = ServiceProgress(service, ProgressWriter(stream, plain=True), lambda: 0)
    for task in list(rig.control.current.tasks):
        assert not await asyncio.to_thread(watch.poll, client)
        rig.control.evolve([Put(replace(task, status=TaskStatus(state=TaskState.COMPLETE)))])
        rig.control.settle()
    assert await asyncio.to_thread(watch.poll, client) == ends
    assert ("overall progress: 2/2 completed" in stream.getvalue()) == ends
    assert not ends or "Detected task failure" not in stream.getvalue()


def test_global_service_ignores_tasks_being_shut_down(daemon: FakeDaemon) -> None:
    """A task lingers on a drained or down node. Counting it would make the wait endless."""
    key = daemon.cluster.create({
        "Name": "a", "TaskTemplate": {}, "Mode": {"Global": {}}, "UpdateConfig": {"Monitor": 10000000}})["ID"]  # fmt: skip
    daemon.cluster.add_task(daemon.cluster.services[key], 0, NODE_X, DesiredState="shutdown")
    client, clock = Client(daemon.host), iter(range(100))
    stream = io.StringIO()
    watch = ServiceProgress("a", ProgressWriter(stream, plain=True), lambda: next(clock))
    assert any(watch.poll(client) for _ in range(20))
    assert stream.getvalue().splitlines()[-1] == "verify: Service a converged"


def test_plain_output_prints_failure_once(daemon: FakeDaemon) -> None:
    stream = io.StringIO()
    screen = ProgressWriter(stream, plain=True)
    for _ in range(3):
        screen.update_line("1/1", "no such image")
        screen.update_line("1/1", "preparing", " [=> ]")
    assert stream.getvalue() == "1/1: no such image\n"


def test_failing_tasks_are_shown(daemon: FakeDaemon) -> None:
    daemon.cluster.create({"Name": "a", "TaskTemplate": {}, "Mode": {"Replicated": {"Replicas": 1}}})
    daemon.cluster.stuck = True
    daemon.cluster.task_error = "no suitable node (insufficient\nresources on 3 nodes)"
    stream = io.StringIO()
    watch = ServiceProgress("a", ProgressWriter(stream, plain=True), time.monotonic)
    client = Client(daemon.host)
    assert not watch.poll(client)
    assert not watch.poll(client)
    assert stream.getvalue().splitlines() == [
        "overall progress: 0 out of 1 tasks", "1/1:  ", "1/1: no suitable node (insufficient resources on 3 nodes)",
    ]  # fmt: skip


def test_failure_restarts_verification(daemon: FakeDaemon) -> None:
    daemon.cluster.create({"Name": "a", "TaskTemplate": {}, "Mode": {"Replicated": {"Replicas": 1}}})
    task = next(iter(daemon.cluster.tasks.values()))
    clock = [100.0]
    stream = io.StringIO()
    watch = ServiceProgress("a", ProgressWriter(stream, plain=True), lambda: clock[0])
    client = Client(daemon.host)
    task["Status"]["State"] = "running"
    assert not watch.poll(client)
    assert watch.converged
    task["Status"]["State"] = "failed"
    assert not watch.poll(client)
    task["Status"]["State"] = "running"
    clock[0] += 100
    assert not watch.poll(client)
    clock[0] += 2
    assert not watch.poll(client)
    clock[0] += 3
    assert watch.poll(client)
    said = stream.getvalue().splitlines()
    assert "verify: Detected task failure" in said
    assert "verify: Waiting 3 seconds to verify that tasks are stable..." in said
    assert said[-1] == "verify: Service a converged"


def test_tasks_on_dead_nodes_do_not_count(daemon: FakeDaemon) -> None:
    daemon.cluster.create({"Name": "a", "TaskTemplate": {}, "Mode": {"Replicated": {"Replicas": 1}}})
    next(iter(daemon.cluster.tasks.values()))["Status"]["State"] = "running"
    daemon.cluster.nodes[NODE_M]["Status"]["State"] = "down"
    client = Client(daemon.host)
    watch = ServiceProgress("a", ProgressWriter(io.StringIO(), plain=True), time.monotonic)
    assert not watch.poll(client)
    assert not watch.converged


def test_terminal_lines_are_redrawn_in_place() -> None:
    stream = io.StringIO()
    screen = ProgressWriter(stream, plain=False)
    screen.update_line("overall progress", "0 out of 1 tasks")
    screen.update_line("1/1", "new      ", " " + render_bar(1, 9))
    screen.update_line("1/1", "new      ", " " + render_bar(1, 9))
    screen.update_line("overall progress", "1 out of 1 tasks")
    assert stream.getvalue() == (
        "\x1b[2K\roverall progress: 0 out of 1 tasks\n"
        f"\x1b[2K\r1/1: new       [=====>{' ' * 44}]\n"
        "\x1b[2A\x1b[2K\roverall progress: 1 out of 1 tasks\n\x1b[1B"
    )
    assert render_bar(9, 9) == "[" + "=" * 50 + "]"


def test_interrupted_wait_leaves_service_running(daemon: FakeDaemon, env: dict[str, str]) -> None:
    daemon.cluster.stuck = True
    child = start(env, "service", "create", "--name", "a", *QUICK, "nginx:1")
    assert child.stdout is not None
    lines = [child.stdout.readline() for _ in range(3)]
    assert lines[1] == "overall progress: 0 out of 1 tasks\n"
    child.send_signal(signal.SIGINT)
    out, err = child.communicate(timeout=20)
    assert (child.returncode, err) == (0, "")
    assert out.splitlines()[-2:] == [
        "Operation continuing in background.",
        f"Use `swarmpy service ps {lines[0].strip()}` to check progress.",
    ]


def test_logs_follow_is_unbuffered_and_exits_quietly_on_interrupt(
    daemon: FakeDaemon, env: dict[str, str]
) -> None:
    daemon.cluster.create({"Name": "a", "TaskTemplate": {"ContainerSpec": {"TTY": False}}})
    daemon.cluster.logs = [(1, b"first line\n")]
    daemon.hold_streams = threading.Event()
    child = start(env, "service", "logs", "--raw", "--follow", "a")
    assert child.stdout is not None
    assert child.stdout.readline() == "first line\n"
    child.send_signal(signal.SIGINT)
    out, err = child.communicate(timeout=20)
    assert (child.returncode, out, err) == (130, "", "")


def test_logs_follow_has_no_idle_timeout(
    daemon: FakeDaemon, env: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("swarmpy.client.api.REQUEST_TIMEOUT", 0.2)
    daemon.cluster.create({"Name": "a", "TaskTemplate": {"ContainerSpec": {"TTY": False}}})
    daemon.cluster.logs = [(1, b"first line\n")]
    daemon.hold_streams = threading.Event()
    pieces = Client().stream("/services/a/logs", {"follow": "1"})
    assert next(pieces).endswith(b"first line\n")
    threading.Timer(0.6, daemon.hold_streams.set).start()
    assert list(pieces) == []


def test_leave_uses_longer_timeout(daemon: FakeDaemon, swarmpy: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """Leaving waits for containers to stop, so the normal timeout would report a false failure."""
    monkeypatch.setattr("swarmpy.client.api.REQUEST_TIMEOUT", 0.2)
    serve = Handler.serve_swarm

    def slow(self: Handler, *request: Any) -> tuple[int, Any]:
        time.sleep(0.5)
        return serve(self, *request)

    monkeypatch.setattr(Handler, "serve_swarm", slow)
    done = swarmpy("leave", "--force")
    assert (done.code, done.out, done.err) == (0, "Node left the swarm.\n", "")


def test_broken_pipe_exits_quietly(daemon: FakeDaemon, env: dict[str, str]) -> None:
    daemon.cluster.create({"Name": "a", "TaskTemplate": {"ContainerSpec": {}}})
    daemon.cluster.logs = [(1, b"x" * 70000 + b"\n")] * 20
    child = start(env, "service", "logs", "--raw", "a")
    assert child.stdout is not None
    child.stdout.read(10)
    child.stdout.close()
    assert child.stderr is not None
    err = child.stderr.read()
    child.stderr.close()
    assert (child.wait(20), err) == (141, "")


def test_output_write_error_is_reported(daemon: FakeDaemon, env: dict[str, str]) -> None:
    daemon.cluster.create({"Name": "a", "TaskTemplate": {"ContainerSpec": {}}})
    command = [sys.executable, "-m", "swarmpy", "service", "ls"]
    with open("/dev/full", "w") as full:
        done = subprocess.run(command, env=env, stdout=full, stderr=subprocess.PIPE, text=True, check=False)
    assert done.returncode == 1
    assert done.stderr == ("swarmpy: I/O error (the operation may have succeeded): No space left on device\n")
    closed = ["sh", "-c", 'exec "$@" >&-', "sh", *command]
    done = subprocess.run(closed, env=env, stderr=subprocess.PIPE, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")


LOG_FLAGS = [(), ("--details",), ("--no-task-ids",), ("--no-resolve",), ("--no-trunc",), ("-t",),
             ("-t", "--details"), ("--raw",), ("--raw", "--details")]  # fmt: skip


@pytest.mark.parametrize("flags", LOG_FLAGS, ids=" ".join)
@pytest.mark.parametrize("target", ["web", "task"])
def test_logs_output_matches_docker(
    target: str, flags: tuple[str, ...], daemon: FakeDaemon, swarmpy: Run, docker: Run
) -> None:
    service = daemon.cluster.create({"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "x"}},
                                     "Mode": {"Replicated": {"Replicas": 12}}})["ID"]  # fmt: skip
    tasks = list(daemon.cluster.tasks)
    stamp = b"2026-01-01T00:00:00.123Z " if "-t" in flags else b""
    for stream, task, extra, text in (
        (1, 0, "", b"hello world"),
        (2, 10, "", b""),
        (1, 1, ",zz=1,aa=b%20c", b" x"),
    ):
        details = (f"com.docker.swarm.node.id={NODE_M},com.docker.swarm.service.id={service},"
                   f"com.docker.swarm.task.id={tasks[task]}{extra}")  # fmt: skip
        daemon.cluster.logs.append((stream, stamp + details.encode() + b" " + text + b"\n"))
    shown = [
        run("service", "logs", *flags, tasks[10] if target == "task" else target) for run in (docker, swarmpy)
    ]
    assert (shown[1].code, shown[1].out, shown[1].err) == (shown[0].code, shown[0].out, shown[0].err)
    query = [request["query"] for request in daemon.sent("GET", "/(services|tasks)/.*/logs")]
    assert query[0] == query[1]


def test_failed_log_stream_is_an_error(daemon: FakeDaemon, swarmpy: Run) -> None:
    daemon.cluster.create({"Name": "web", "TaskTemplate": {"ContainerSpec": {}}})
    daemon.cluster.logs = [(3, b"incomplete log stream: w2 did not answer\n")]
    done = swarmpy("service", "logs", "--raw", "web")
    assert (done.code, done.err) == (
        1,
        "error from daemon in stream: incomplete log stream: w2 did not answer\n",
    )


def test_tty_logs_need_raw(daemon: FakeDaemon, swarmpy: Run) -> None:
    daemon.cluster.create({"Name": "web", "TaskTemplate": {"ContainerSpec": {"TTY": True}}})
    assert swarmpy("service", "logs", "web").err == "tty service logs only supported with --raw\n"


def test_frames_are_reassembled_from_any_chunking() -> None:
    data = (
        struct.pack(">BxxxI", 1, 3)
        + b"abc"
        + struct.pack(">BxxxI", 2, 0)
        + struct.pack(">BxxxI", 2, 1)
        + b"z"
    )
    whole = [(1, b"abc"), (2, b""), (2, b"z")]
    for size in range(1, len(data) + 1):
        assert list(read_frames(data[at : at + size] for at in range(0, len(data), size))) == whole
    with pytest.raises(CommandError, match="middle of a line"):
        list(read_frames([data[:-1]]))
    with pytest.raises(CommandError, match="Unrecognized input header: 72"):
        list(read_frames([b"HTTP/1.1 200 OK\r\n"]))


def test_since() -> None:
    assert parse_time("1700000000", "since") == 1700000000
    assert parse_time("1700000000.5", "since") == 1700000000
    assert parse_time("2026-01-02T03:04:05Z", "since") == 1767323045
    assert parse_time("2026-01-02T04:04:05.9+01:00", "since") == 1767323045
    before = int(time.time())
    assert before <= int(parse_time("42m", "since")) + 42 * 60 <= time.time()
    with pytest.raises(CommandError, match="failed to parse value"):
        parse_time("yesterday", "since")
