"""Docker's JSON to the small types of the port: containers, log frames, errors.

What belongs here: pure translation, and what Docker's words really mean. What does not: any request.
"""

from __future__ import annotations

import json
import math
import re
import struct
from collections.abc import AsyncIterator, Iterable, Mapping
from dataclasses import replace
from typing import Any

from swarmpy.model.timestamps import parse_timestamp
from swarmpy.ports import EngineError, EngineUnavailableError, LogFrame, ObservedContainer

_EXITED = re.compile(r"Exited \((\d+)\)")
_HEALTH = re.compile(r"\((?:health: )?(starting|healthy|unhealthy)\)")
_DEFAULT_HEALTH_RETRIES = 3
"""Probes that fail in a row until a container is unhealthy, where its health check does not say it."""
_STREAMS = {1: "stdout", 2: "stderr"}
_SYSTEM_ERR_STREAM = 3
"""The stream in which the Engine says why there is no more output, without a time."""
_PLUGIN_KINDS = {
    "docker.volumedriver": "Volume",
    "docker.networkdriver": "Network",
    "docker.logdriver": "Log",
}
"""What a managed plugin can do, in the words of GET /info."""
_HEADER = struct.Struct(">BxxxL")
MAX_TTY_LINE = 16 * ((16 << 10) + 31)
"""Bytes of a terminal's line that are held back until it ends: full-screen programs never end one. The Engine
keeps it in pieces of 16 KiB, each with a stamp, and none of these is to be cut in two."""
_RUNTIME_UNAVAILABLE = re.compile(
    r"code = unavailable|transport is closing|client connection is closing|shutting down|: unavailable\Z",
    re.IGNORECASE,
)
"""In a 5xx: dockerd answers, but what runs its containers does not, or it is about to go."""
_VOLUME_PLUGIN_PREFIX = "VolumeDriver."
"""Then what a volume's plugin asks is away, and the Engine is not: another node may do better."""
_STALE_SHIM = re.compile(r"id already in use|shim\b.*: mkdir .*: file exists")
"""Of a start, after the Engine died in the middle of one: what is left of that is in the way for good."""
_SUBNET_CONFLICT = re.compile(
    r"\A(?>.*?cannot program address )(\S+) (?>.*?conflicts with existing route )(?>.*?Dst: )(\S+)", re.DOTALL
)


def split_reference(image: str) -> tuple[str, str]:
    """An image's name, and its tag or digest: "latest" unless it says."""
    name, digest = image.partition("@")[::2]
    if digest:
        return name, digest
    name, _, tag = image.rpartition(":")
    return (name, tag) if name and "/" not in tag else (image, "latest")


def container_from_inspect(inspected: Mapping[str, Any]) -> ObservedContainer:
    """A container from GET /containers/ID/json."""
    state = inspected.get("State") or {}
    health = state.get("Health") or {}
    check = (inspected.get("Config") or {}).get("Healthcheck") or {}
    log = health.get("Log") or []
    alive = bool(state.get("Running"))  # of an ended container, the Engine's word on its health is arbitrary
    return ObservedContainer(
        id=str(inspected["Id"]),
        name=str(inspected.get("Name", "")).lstrip("/"),
        labels=dict((inspected.get("Config") or {}).get("Labels") or {}),
        hostname=str((inspected.get("Config") or {}).get("Hostname") or ""),
        state=str(state.get("Status", "")),
        pid=int(state.get("Pid") or 0),
        exit_code=int(state.get("ExitCode") or 0),
        error=str(state.get("Error") or ""),
        oom_killed=bool(state.get("OOMKilled")),
        health=_health_status(health, check.get("Retries") or _DEFAULT_HEALTH_RETRIES) if alive else "",
        health_log=str(log[-1].get("Output") or "") if log and alive else "",
        started_at=parse_timestamp(str(state.get("StartedAt") or "")),
        finished_at=parse_timestamp(str(state.get("FinishedAt") or "")),
        ports=_published_ports((inspected.get("NetworkSettings") or {}).get("Ports") or {}),
        **_network_fields(inspected.get("NetworkSettings") or {}),
    )


def with_managed_plugins(info: Mapping[str, Any], plugins: Iterable[Mapping[str, Any]]) -> dict[str, Any]:
    """GET /info with the enabled ones of GET /plugins in its lists, by their names there: with the tag."""
    names = {kind: list(known or ()) for kind, known in (info.get("Plugins") or {}).items()}
    for plugin in sorted(plugins, key=lambda item: str(item["Name"])):  # the Engine has them in any order
        types = plugin["Config"]["Interface"]["Types"] if plugin["Enabled"] else None
        for interface in types or ():  # "docker.volumedriver/1.0"
            kind = _PLUGIN_KINDS.get(interface.partition("/")[0])
            if kind is not None and plugin["Name"] not in names.setdefault(kind, []):
                names[kind].append(plugin["Name"])
    return {**info, "Plugins": names}


def container_from_list(listed: Mapping[str, Any]) -> ObservedContainer:
    """What the entry in GET /containers/json tells of a container: all there is to one that never ran."""
    status = str(listed.get("Status") or "")
    code, health = _EXITED.match(status), _HEALTH.search(status)
    return ObservedContainer(
        id=str(listed["Id"]),
        name=str((listed.get("Names") or [""])[0]).lstrip("/"),
        labels=dict(listed.get("Labels") or {}),
        state=str(listed.get("State") or ""),
        exit_code=int(code[1]) if code else 0,
        health=_health_status({"Status": health[1]}) if health else "",
        **_network_fields(listed.get("NetworkSettings") or {}),
    )


def _network_fields(settings: Mapping[str, Any]) -> dict[str, Any]:
    connected = settings.get("Networks") or {}
    options = {name: (one or {}).get("DriverOpts") for name, one in connected.items()}
    return {
        "options": {name: dict(one) for name, one in sorted(options.items()) if one},
        "sandbox": str(settings.get("SandboxKey") or ""),
        "networks": tuple(
            (name, str((connected[name] or {}).get("EndpointID") or "")) for name in sorted(connected)
        ),
    }


def _health_status(health: Mapping[str, Any], retries: int = _DEFAULT_HEALTH_RETRIES) -> str:
    """The Engine also says "unhealthy" while nobody probes (a paused container, or one just unpaused): then
    fewer probes have failed than it takes, and the truth is that it is not known yet. No listing tells."""
    status = str(health.get("Status") or "")
    if status == "none":
        return ""
    if status == "unhealthy" and int(health.get("FailingStreak") or 0) < retries:
        return "starting"
    return status


def _published_ports(published: Mapping[str, Any]) -> tuple[tuple[str, int, int], ...]:
    found: set[tuple[str, int, int]] = set()
    for key, bindings in published.items():
        target, _, protocol = key.partition("/")
        for binding in bindings or ():
            if binding.get("HostPort"):
                found.add((protocol or "tcp", int(target), int(binding["HostPort"])))
    return tuple(sorted(found))


def decode_error(status: int, body: bytes) -> EngineError:
    """An answer of status 400 or more, as the port's error with the Engine's own sentence."""
    try:
        message = str(json.loads(body)["message"])
    except (ValueError, LookupError, TypeError):
        message = (
            body.decode(errors="replace").strip() or f"the container engine answers with status {status}"
        )
    if status >= 500 and _VOLUME_PLUGIN_PREFIX not in message and _RUNTIME_UNAVAILABLE.search(message):
        return EngineUnavailableError(message)
    conflict = status == 409 or _STALE_SHIM.search(message) is not None
    return EngineError(_clarify_message(message), missing=status == 404, conflict=conflict)


def _clarify_message(message: str) -> str:
    """What the Engine says in a way that helps nobody, in a sentence."""
    match = _SUBNET_CONFLICT.search(message)
    if match is None:
        return message
    return (
        f"two networks of the container share addresses ({match[1]} and {match[2]}); one of them may be the "
        "Engine's docker_gwbridge, by which containers reach the outside: make the cluster's network anew "
        "with another --subnet"
    )


async def multiplexed_frames(chunks: AsyncIterator[bytes], timestamps: bool) -> AsyncIterator[LogFrame]:
    """Docker's framed output (8-byte header: stream, length): one LogFrame per frame. Raises EngineError
    with what the Engine says where it cannot read on, such as in a damaged file."""
    buffer = bytearray()
    async for chunk in chunks:
        buffer += chunk
        offset = 0
        while len(buffer) - offset >= _HEADER.size:
            kind, length = _HEADER.unpack_from(buffer, offset)
            end = offset + _HEADER.size + length
            if len(buffer) < end:
                break
            data = bytes(buffer[offset + _HEADER.size : end])
            if kind == _SYSTEM_ERR_STREAM:
                raise EngineError(data.decode(errors="replace").strip())
            yield _log_frame(_STREAMS.get(kind, "stdout"), data, timestamps)
            offset = end
        del buffer[:offset]


async def tty_frames(chunks: AsyncIterator[bytes], timestamps: bool) -> AsyncIterator[LogFrame]:
    """The raw output of a terminal: no frames; cut into lines so that stamps can be told from text. All
    pieces of a line have the same one."""
    time = ""
    async for piece in split_lines(chunks, MAX_TTY_LINE):
        frame = LogFrame("stdout", piece, time) if time else _log_frame("stdout", piece, timestamps)
        if frame.time:
            frame = replace(frame, data=frame.data.replace(f"{frame.time} ".encode(), b""))
        time = "" if piece.endswith(b"\n") else frame.time
        yield frame


async def split_lines(chunks: AsyncIterator[bytes], max_length: float = math.inf) -> AsyncIterator[bytes]:
    """Whole lines, with their ends; at last what remains. One that grows beyond `longest` comes in pieces."""
    rest = b""
    async for chunk in chunks:
        *complete, rest = (rest + chunk).split(b"\n")
        for line in complete:
            yield line + b"\n"
        while len(rest) > max_length:
            yield rest[: int(max_length)]
            rest = rest[int(max_length) :]
    if rest:
        yield rest


def parse_json_line(line: bytes) -> dict[str, Any]:
    """A line of a JSON stream. Raises ConnectionError where the Engine went in the middle of it."""
    try:
        value = json.loads(line)
    except ValueError:
        raise ConnectionError(f"its answer broke off after {line[-60:]!r}") from None
    return value if isinstance(value, dict) else {}


def _log_frame(stream: str, data: bytes, timestamps: bool) -> LogFrame:
    if not timestamps:
        return LogFrame(stream, data)
    stamp, _, text = data.partition(b" ")
    return LogFrame(stream, text, stamp.decode("ascii", "replace"))
