"""Text from users and nodes cannot control the terminal, and output for programs is not changed."""

import io
import json

import pytest

from swarmpy.cli.format.human import escape_control
from swarmpy.cli.format.output import align_columns, echo, warn
from swarmpy.cli.format.progress import ProgressWriter
from tests.cli.conftest import Run
from tests.cli.fake_swarm_daemon import NODE_W, FakeDaemon

RAW = "a\x1b[2J\r\x9b\u202e\nb"
ESCAPED = r"a\x1b[2J\r\u009b\u202e\nb"


@pytest.fixture(autouse=True)
def texts(swarmpy: Run, daemon: FakeDaemon) -> None:
    flags = ("-d", "--no-resolve-image", "--name", "app", "--label", f"x={RAW}", "--health-cmd", RAW)
    assert swarmpy("service", "create", *flags, "web", RAW).code == 0
    daemon.cluster.nodes[NODE_W]["Description"]["Hostname"] = RAW
    daemon.explanation = {"name": "app", "summary": RAW, "tasks": [{"name": "app.1", "waits": RAW}]}
    finding = {"kind": "note", "node": "w1", "network": "", "what": RAW}
    daemon.examination = {"healthy": True, "findings": [finding]}


@pytest.mark.parametrize(
    ("line", "count"),
    [
        ("service inspect --pretty app", 3),
        (f"node inspect --pretty {NODE_W}", 1),
        ("node ls", 1),
        ("explain app", 2),
        ("net doctor", 1),
    ],
)
def test_output_for_people_is_escaped(swarmpy: Run, line: str, count: int) -> None:
    out = swarmpy(*line.split()).out
    assert out.count(ESCAPED) == count
    assert out.replace("\n", "").replace("\t", "").isprintable()


@pytest.mark.parametrize("line", ["service inspect app", "node ls --format json", "explain --json app"])
def test_json_is_unchanged(swarmpy: Run, line: str) -> None:
    assert json.dumps(RAW, ensure_ascii=False) in swarmpy(*line.split()).out


@pytest.mark.parametrize("prefix", ["", "table "])
def test_custom_format_is_unchanged(swarmpy: Run, prefix: str) -> None:
    assert f"\x1b[1m{RAW}" in swarmpy("node", "ls", "--format", prefix + "\x1b[1m{{.Hostname}}").out


@pytest.mark.parametrize("command", [(), ("service", "inspect"), ("service", "ps"), ("lab", "status")])
def test_errors_are_escaped(swarmpy: Run, command: tuple[str, ...]) -> None:
    err = swarmpy(*command, "a\x1b[2J").err
    assert r"a\x1b[2J" in err
    assert "\x1b" not in err


def test_messages_keep_their_line_breaks(capfd: pytest.CaptureFixture[str]) -> None:
    echo("a\x07\n\tb")
    warn("a\x07\n\tb")
    assert tuple(capfd.readouterr()) == ("a\\x07\n\tb\n",) * 2


def test_progress_is_escaped() -> None:
    stream = io.StringIO()
    ProgressWriter(stream, plain=True).update_line("1/1", RAW)
    assert stream.getvalue() == "1/1: " + ESCAPED.replace(r"\n", " ") + "\n"


def test_columns_are_aligned_after_escaping() -> None:
    assert align_columns([["\x1b\t", "x"], ["a", "y"]], min_width=0, padding=1) == [r"\x1b\t x", "a      y"]


def test_ordinary_text_is_kept() -> None:
    text = "größe\u00a0日本 می\u200cخواهم 👩\u200d💻 C:\\dir"
    assert escape_control(text) == text
