"""Splitting a service's log stream into lines."""

import pytest

from swarmpy.api.resources.logs import format_lines, mux_frame
from swarmpy.ports import TaskLogFrame
from swarmpy.web.logs import MAX_LINE_BYTES, LogParser

TIME = "2024-01-02T03:04:05.000000006Z"


def parse(data: bytes, *, tty: bool, step: int) -> list[dict[str, object]]:
    lines = format_lines(TaskLogFrame("t", "n", "s", "stderr", data), details=True, time=TIME)
    stream = b"".join(line if tty else mux_frame(number, line) for number, line in lines)
    parser = LogParser(tty=tty)
    return [line for at in range(0, len(stream), step) for line in parser.feed(stream[at : at + step])]


@pytest.mark.parametrize("tty", [False, True])
@pytest.mark.parametrize("step", [1, 7, 1 << 20])
def test_lines_survive_any_chunking(tty: bool, step: int) -> None:
    lines = parse("é one\r\n\n".encode() + b"\xff\n" + b"x" * 2 * MAX_LINE_BYTES + b"\n", tty=tty, step=step)
    assert lines[0] == {"time": TIME, "node": "n", "task": "t", "stderr": not tty, "text": "é one"}
    *short, long = (line["text"] for line in lines)
    assert short == ["é one", "", "\ufffd"]
    assert long.endswith("x…")
    assert len(long) < MAX_LINE_BYTES
