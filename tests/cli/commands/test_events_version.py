"""`swarmpy events` and `swarmpy version` against the real API server."""

import asyncio
import json

import pytest
from msgspec.structs import replace

from swarmpy import __version__
from swarmpy.cli.commands.system.events import parse_time
from swarmpy.cli.main import main
from swarmpy.model.errors import Unavailable
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import TaskStatus
from swarmpy.state.changes import Put
from tests.api.conftest import Rig, rig  # noqa: F401  a fixture

PAST = ("events", "--since", "1", "--until", "1800000000")


@pytest.fixture
def run(rig: Rig, capsys):  # noqa: F811  the imported fixture
    async def command(*words: str) -> tuple[int, str, str]:
        code = await asyncio.to_thread(main, ["-H", f"unix://{rig.socket}", *words])
        return code, *capsys.readouterr()

    command.rig = rig
    return command


@pytest.fixture
async def failed(run) -> None:
    """The service web has started two tasks, and one has failed."""
    await run.rig.call("GET", "/services")
    await run.rig.create()
    status = TaskStatus(state=TaskState.FAILED, err="boom\x1b[2J\nfake", exit_code=3, container_id="a" * 64)
    run.rig.control.evolve([Put(replace(next(iter(run.rig.control.current.tasks)), status=status))])
    run.rig.clock.time = 1_900_000_000 * 10**9


@pytest.mark.usefixtures("failed")
async def test_events_show_services_and_tasks_as_text(run) -> None:
    code, out, _ = await run(*PAST)
    lines = out.splitlines()
    assert [" ".join(line.split()[1:3]) for line in lines] == [
        "service create",
        "task start",
        "task start",
        "task fail",
    ]
    assert (code, r"(error=boom\x1b[2J\nfake, exitCode=3, name=web." in lines[-1]) == (0, True)
    stamp = lines[-1].split()[0]  # a printed time selects exactly that event
    assert (await run("events", "--since", stamp, "--until", stamp))[1].splitlines() == lines[-1:]


@pytest.mark.usefixtures("failed")
async def test_events_filters_and_formats(run) -> None:
    failure = json.loads((await run(*PAST, "--filter", "event=fail", "--format", "{{json .}}"))[1])
    node = failure["Actor"]["Attributes"]["node"]
    template = "{{.Scope}} {{.Action}} {{.Actor.Attributes.exitCode}}"
    assert (await run(*PAST, "-f", f"node={node}", "--format", template))[1] == "swarm start \nswarm fail 3\n"
    assert (await run(*PAST, "-f", "service=other"))[1] == ""


@pytest.mark.usefixtures("failed")
async def test_docker_clients_get_only_the_failures_of_tasks(run) -> None:
    _, text = await run.rig.call("GET", '/events?since=1&until=1800000000&filters={"scope":["swarm"]}')
    assert [json.loads(line)["Action"] for line in text.splitlines()] == ["create", "fail"]


@pytest.mark.parametrize(
    ("words", "code", "message"),
    [
        (["--since", "yesterday"], 1, 'invalid value for "since"'),
        (["--since", "1m", "--until", "2m"], 1, "--since must not be later"),
        (["--filter", "type=tasks"], 1, "use one of"),
        (["--filter", "colour=red"], 1, "Invalid filter 'colour'"),
        (["--format", "{{.Nothing}}"], 64, "can't evaluate field Nothing"),
    ],
)
async def test_events_refuse_bad_input(run, words: list[str], code: int, message: str) -> None:
    result = await run("events", *words)
    assert (result[0], message in result[2]) == (code, True), result


@pytest.mark.parametrize(
    ("text", "seconds"), [("12.5", 12.5), ("1m", 40), ("-1m", 160), ("1970-01-01T01:00:07.25+01:00", 7.25)]
)
def test_times(text: str, seconds: float) -> None:
    assert parse_time("since", text, 100 * 10**9) == seconds * 10**9


async def test_version_lists_the_nodes_only_if_they_differ(run) -> None:
    code, out, _ = await run("version")
    assert (code, [line for line in out.splitlines() if line.endswith(":")]) == (
        0,
        ["Client:", "Server:", "Engine:"],
    )
    *_, node = run.rig.control.current.nodes
    run.rig.control.evolve(
        [Put(replace(node, description=replace(node.description, swarmpy_version="0.9.0")))]
    )
    assert f" swarmpy 0.9.0:     {node.hostname}\n" in (await run("version"))[1]


async def test_version_without_quorum_or_daemon(run) -> None:
    run.rig.control.broken = Unavailable("no leader")
    code, out, err = await run("version", "--format", "{{.Server.Version}}")
    assert (code, out, "no leader" in err) == (0, f"{__version__}\n", True)
    await run.rig.server.stop()
    code, out, err = await run("version")
    assert (code, out.split()[:3], "Cannot connect" in err) == (1, ["Client:", "Version:", __version__], True)
    assert (await run("version", "--format", "{{.Client.Version}}"))[1] == f"{__version__}\n"
