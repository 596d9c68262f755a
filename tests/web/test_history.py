"""Past logs as the pages get them."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

from swarmpy.features.history.adapter.chunks import pack, unpack
from swarmpy.model.streams.kept_logs import Source
from swarmpy.web import history, releases

SECOND = 1_800_000_000


class Daemon:
    """Has 8,000 lines of one second, and a failed release whose task's node did not answer."""

    async def get(self, _path):
        return {"tasks": [{"task": "t", "lines": [], "problem": "its node did not answer"}]}

    @asynccontextmanager
    async def open(self, _method, _path, query):
        async def frames():
            for number in range(8000)[first:][-int(query.get("tail", 0)) :]:
                data = f"2027-01-15T08:00:00.{number:09}Z a=b line {number}\n".encode()
                yield b"\1\0\0\0" + len(data).to_bytes(4) + data

        seconds, _, fraction = query.get("since", str(SECOND)).partition(".")
        assert int(seconds) == SECOND
        first = int(fraction or 0)
        yield SimpleNamespace(content=SimpleNamespace(iter_any=frames))


async def test_later_continues_within_a_second():
    lines, since = [], str(SECOND)
    while since:
        page = await history.past_logs(Daemon(), "service", "web", since, str(SECOND + 1))
        lines += [line["text"] for line in page["lines"]]
        since = page["next"]
    assert lines == [f"line {number}" for number in range(8000)]


async def test_last_lines_that_were_not_saved_come_from_the_history():
    (task,) = (await releases.last_lines(Daemon(), "shop", "2"))["tasks"]
    assert task["lines"][-1] == "line 7999"


def test_a_search_of_kept_lines_can_ignore_case():
    source = Source(kind="output", task="t", node="n")
    chunk = pack(source, [(1, source.key, 0, 1, b"an ERROR\n"), (2, source.key, 1, 1, b"fine\n")])
    assert not unpack(chunk, b"error")
    assert [line[4] for line in unpack(chunk, b"error", ignores_case=True)] == [b"an ERROR\n"]
