"""HAProxy's runtime API: sending commands over its Unix sockets, and parsing the replies."""

import asyncio
import csv
import re
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path

from swarmpy.features.routes.port.proxy import ProxyError
from swarmpy.model.streams.traffic import BUCKETS, STATUS_CLASSES, Counts

TIMEOUT = 5.0
MAX_EOF_DELAY = 0.5
"""Seconds to wait for a reply to begin before sending EOF. If the master of HAProxy 3 reads the EOF together
with a command for a worker that has exited, it never closes the connection, and it accepts only ten.
"""
COMMANDS_PER_LINE = 40
"""A line must fit into HAProxy's buffer of 16 KiB."""
ServerKey = tuple[str, str]
"""The names of a backend and of one of its servers."""


@asynccontextmanager
async def _connected(socket: Path) -> AsyncGenerator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    try:
        reader, writer = await asyncio.open_unix_connection(socket)
        with closing(writer):
            yield reader, writer
    except TimeoutError:
        raise ProxyError(f"HAProxy did not answer within {TIMEOUT:g} s") from None
    except (OSError, ValueError, RuntimeError) as error:  # uvloop raises the last for a closed connection
        raise ProxyError(f"cannot query HAProxy: {error}") from None


async def ask(socket: Path, command: str) -> list[str]:
    """Return the lines of a command's reply. Raises ProxyError."""
    async with _connected(socket) as (reader, writer), asyncio.timeout(TIMEOUT):
        writer.write(f"{command}\n".encode())
        reply = b""
        with suppress(TimeoutError):
            async with asyncio.timeout(MAX_EOF_DELAY):
                reply = await reader.read(1)
        writer.write_eof()  # otherwise the master waits for more commands
        reply += await reader.read()
        return [line for line in reply.decode(errors="replace").split("\n") if line]


async def follow(socket: Path, command: str) -> AsyncGenerator[str]:
    """Yield the lines of `show events` as they arrive, and "" for each idle second. Raises ProxyError."""
    async with _connected(socket) as (reader, writer):
        writer.write(f"{command} -w\n".encode())
        while not reader.at_eof():
            line = b""
            with suppress(TimeoutError):
                async with asyncio.timeout(1):
                    line = await reader.readline()
            yield line.decode(errors="replace").rstrip("\n")


async def ask_worker(master: Path, pid: int, commands: Sequence[str]) -> list[str]:
    """Run commands in one worker. Only the master can reach the workers from before a reload."""
    lines: list[str] = []
    for start in range(0, len(commands), COMMANDS_PER_LINE):
        batch = commands[start : start + COMMANDS_PER_LINE]
        lines += await ask(master, "; ".join(f"@!{pid:d} {command}" for command in batch))
    return lines


def parse_workers(lines: Sequence[str]) -> list[int]:
    """Parse `show proc` into the workers' PIDs, the current one first, and then by the reloads since."""
    matches = filter(None, (re.match(r"(\d{1,9}) +worker +(\d{0,9})", line, re.ASCII) for line in lines))
    return [int(match[1]) for match in sorted(matches, key=lambda match: int(match[2] or 0))]


def parse_reloads(lines: Sequence[str]) -> tuple[int, bool]:
    """Parse `show proc` into the number of reloads, and whether the last one failed."""
    matches = (re.match(r"\d+ +master +(\d{1,9}) \[failed: ?(\d{1,9})\]", line, re.ASCII) for line in lines)
    return next(((int(match[1]), int(match[2]) > 0) for match in matches if match), (0, False))


def parse_servers(lines: Sequence[str]) -> dict[ServerKey, bool]:
    """Parse `show servers state` into whether each of the tasks' servers is enabled."""
    matches = (re.match(r"\d+ (\S+:\S+) \d+ (\S+\.\d+) \S+ \d+ (\d+) ", line) for line in lines)
    return {(match[1], match[2]): match[3] == "0" for match in matches if match}


def parse_weights(lines: Sequence[str]) -> dict[ServerKey, int]:
    """Parse `show servers state` into the weights of the tasks' servers."""
    pattern = r"\d+ (\S+:\S+) \d+ (\S+\.\d+) \S+ \d+ \d+ (\d{1,3}) "
    matches = (re.match(pattern, line, re.ASCII) for line in lines)
    return {(match[1], match[2]): int(match[3]) for match in matches if match}


def parse_map(lines: Sequence[str]) -> dict[str, str]:
    """Parse `show map` into its values by backend."""
    matches = (re.fullmatch(r"0x\S+ (\S+:\S+) (\S+)", line) for line in lines)
    return {match[1]: match[2] for match in matches if match}


def parse_shares(lines: Sequence[str]) -> dict[str, int]:
    """Parse `show map` into the canaries' shares by backend."""
    matches = (re.fullmatch(r"0x\S+ (\S+:\S+) (-?\d{1,3})", line, re.ASCII) for line in lines)
    return {match[1]: int(match[2]) for match in matches if match}


def parse_table(lines: Sequence[str]) -> dict[str, int]:
    """Parse `show table` into the number of requests by key."""
    matches = (re.search(r" key=(\S+) .*http_req_cnt=(\d+)", line) for line in lines)
    return {match[1]: int(match[2]) for match in matches if match}


def parse_counters(stats: Sequence[str], latency: Mapping[str, int]) -> dict[str, Counts]:
    """Parse `show stat` and the latency table into the counts of each of the routes' backends."""
    return {
        name: Counts.of(
            [int(row[f"hrsp_{status}"] or 0) for status in STATUS_CLASSES]
            + [latency.get(f"{bucket}/{name}", 0) for bucket in range(BUCKETS)]
        )
        for row in csv.DictReader(stats)
        if ":" in (name := row["# pxname"])
    }
