"""Pure decoding of Docker Engine responses into the port's types: containers, log frames and errors."""

import json
import math
import posixpath
import re
import struct
from collections.abc import AsyncIterator, Iterable, Mapping
from typing import Any

from swarmpy.model.specs import LogDriver
from swarmpy.model.syntax.timestamps import parse_timestamp
from swarmpy.plan.devices import device_paths
from swarmpy.ports import ContainerPorts, EngineError, EngineUnavailableError, LogFrame, ObservedContainer

_EXITED = re.compile(r"Exited \((\d+)\)")
_HEALTH = re.compile(r"\((?:health: )?(starting|healthy|unhealthy)\)")
_DEFAULT_HEALTH_RETRIES = 3
_DEFAULT_HEALTH_INTERVAL = 30 * 10**9
"""Docker's defaults for a health check: the number of consecutive failed probes after which a container is
unhealthy, and the interval between probes, in ns.
"""
_STREAMS = {1: "stdout", 2: "stderr"}
_SYSTEM_ERR_STREAM = 3
"""The stream on which the Engine reports why the output ended. Its frames have no timestamp."""
_PLUGIN_KINDS = {
    "docker.volumedriver": "Volume",
    "docker.networkdriver": "Network",
    "docker.logdriver": "Log",
}
"""Managed plugin capabilities, mapped to their names in GET /info."""
_HEADER = struct.Struct(">BxxxL")
MAX_TTY_LINE = 16 * ((16 << 10) + 31)
"""Maximum bytes buffered for one TTY line; full-screen programs never end a line. It is a multiple of the
Engine's 16 KiB pieces plus their timestamps, so that no timestamp is split.
"""
_RUNTIME_UNAVAILABLE = re.compile(
    r"code = unavailable|transport is closing|client connection is closing|shutting down|: unavailable\Z",
    re.IGNORECASE,
)
"""Matches a 5xx response in which dockerd reports that its runtime is down or that it is shutting down."""
_VOLUME_PLUGIN_PREFIX = "VolumeDriver."
"""Marks an error from a volume plugin's backend rather than the Engine; another node may succeed."""
_STALE_SHIM = re.compile(r"id already in use|shim\b.*: mkdir .*: file exists")
"""Matches a start that is permanently blocked by leftovers from an Engine crash during an earlier start."""
_SUBNET_CONFLICT = re.compile(
    r"\A(?>.*?cannot program address )(\S+) (?>.*?conflicts with existing route )(?>.*?Dst: )(\S+)", re.DOTALL
)


def split_reference(image: str) -> tuple[str, str]:
    """Split an image reference into its name and its tag or digest, which defaults to "latest"."""
    name, digest = image.partition("@")[::2]
    if digest:
        return name, digest
    name, _, tag = image.rpartition(":")
    return (name, tag) if name and "/" not in tag else (image, "latest")


def container_ports_from_listing(item: Mapping[str, Any]) -> ContainerPorts:
    """Convert an entry of GET /containers/json."""
    ports = {
        (str(port["Type"]), str(port.get("IP", "")), int(port["PublicPort"]))
        for port in item.get("Ports") or ()
        if port.get("PublicPort")
    }
    return ContainerPorts(
        str(item["Id"]), container_name(item), item.get("Labels") or {}, tuple(sorted(ports))
    )


def container_name(item: Mapping[str, Any]) -> str:
    """Return the container's own name from an entry of GET /containers/json.

    Legacy links add further names of the form /OTHER/ALIAS, so the name with the fewest slashes is chosen.
    """
    return str(min(item.get("Names") or [item["Id"]], key=lambda name: name.count("/"))).lstrip("/")


def container_from_inspect(inspected: Mapping[str, Any]) -> ObservedContainer:
    """Decode a container from GET /containers/ID/json."""
    state = inspected.get("State") or {}
    health = state.get("Health") or {}
    check = (inspected.get("Config") or {}).get("Healthcheck") or {}
    log = health.get("Log") or []
    alive = bool(state.get("Running"))  # the health of an exited container is arbitrary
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
        health_grace=_health_grace(check),
        started_at=parse_timestamp(str(state.get("StartedAt") or "")),
        finished_at=parse_timestamp(str(state.get("FinishedAt") or "")),
        ports=_published_ports((inspected.get("NetworkSettings") or {}).get("Ports") or {}),
        image=str((inspected.get("Config") or {}).get("Image") or ""),
        written_volumes=tuple(
            item["Name"] for item in inspected.get("Mounts") or () if item.get("RW") and item.get("Name")
        ),
        image_volumes=_image_volumes(inspected),
        anonymous_volumes=_anonymous_volumes(inspected),
        covered_volumes=_covered_volumes(inspected),
        image_id=str(inspected.get("Image") or ""),
        exposed_ports=_exposed_ports((inspected.get("Config") or {}).get("ExposedPorts") or {}),
        devices=device_paths(inspected.get("HostConfig") or {}),
        log_driver=_log_driver((inspected.get("HostConfig") or {}).get("LogConfig") or {}),
        **_network_fields(inspected.get("NetworkSettings") or {}),
    )


def _log_driver(config: Mapping[str, Any]) -> LogDriver:
    return LogDriver(name=str(config.get("Type") or ""), options=dict(config.get("Config") or {}))


def _exposed_ports(exposed: Iterable[str]) -> tuple[int, ...]:
    numbers = (key.removesuffix("/tcp") for key in exposed)
    return tuple(sorted({int(number) for number in numbers if number.isdecimal()}))


def _image_volumes(inspected: Mapping[str, Any]) -> tuple[str, ...]:
    requested = (inspected.get("HostConfig") or {}).get("Mounts") or ()
    volumes = (mount for mount in inspected.get("Mounts") or () if mount.get("Type") == "volume")
    paths = {posixpath.normpath(mount["Destination"]) for mount in volumes}
    return tuple(sorted(paths - {posixpath.normpath(mount["Target"]) for mount in requested}))


def _covered_volumes(inspected: Mapping[str, Any]) -> tuple[str, ...]:
    declared = set(map(posixpath.normpath, (inspected.get("Config") or {}).get("Volumes") or ()))
    requested = (inspected.get("HostConfig") or {}).get("Mounts") or ()
    paths = {posixpath.normpath(mount["Target"]) for mount in requested if mount.get("Type") == "volume"}
    return tuple(sorted(declared & paths))


def _anonymous_volumes(inspected: Mapping[str, Any]) -> tuple[tuple[str, str], ...]:
    requested = {mount.get("Source") for mount in (inspected.get("HostConfig") or {}).get("Mounts") or ()}
    volumes = (mount for mount in inspected.get("Mounts") or () if mount.get("Type") == "volume")
    found = ((posixpath.normpath(mount["Destination"]), mount.get("Name")) for mount in volumes)
    return tuple(sorted((path, name) for path, name in found if name and name not in requested))


def with_managed_plugins(info: Mapping[str, Any], plugins: Iterable[Mapping[str, Any]]) -> dict[str, Any]:
    """Return GET /info with the enabled plugins from GET /plugins added, named with their tags."""
    names = {kind: list(known or ()) for kind, known in (info.get("Plugins") or {}).items()}
    for plugin in sorted(plugins, key=lambda item: str(item["Name"])):  # the Engine's order is arbitrary
        types = plugin["Config"]["Interface"]["Types"] if plugin["Enabled"] else None
        for interface in types or ():  # "docker.volumedriver/1.0"
            kind = _PLUGIN_KINDS.get(interface.partition("/")[0])
            if kind is not None and plugin["Name"] not in names.setdefault(kind, []):
                names[kind].append(plugin["Name"])
    return {**info, "Plugins": names}


def container_from_list(listed: Mapping[str, Any]) -> ObservedContainer:
    """Decode an entry of GET /containers/json. The result is complete only for a container that never ran."""
    status = str(listed.get("Status") or "")
    code = _EXITED.match(status)
    health = _HEALTH.search(status)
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


def _health_grace(check: Mapping[str, int]) -> int:
    if not check.get("StartPeriod"):
        return 0
    retries = check.get("Retries") or _DEFAULT_HEALTH_RETRIES
    return check["StartPeriod"] + (retries - 1) * (check.get("Interval") or _DEFAULT_HEALTH_INTERVAL)


def _health_status(health: Mapping[str, Any], retries: int = _DEFAULT_HEALTH_RETRIES) -> str:
    """Return the health status, mapping "unhealthy" to "starting" if fewer than `retries` probes failed.

    The Engine also reports "unhealthy" while no probes run (paused, or just unpaused), when the health is
    really unknown. A listing cannot distinguish the two.
    """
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
    """Convert a response with status 400 or above to an `EngineError` with the Engine's message."""
    try:
        message = str(json.loads(body)["message"])
    except ValueError, LookupError, TypeError:
        message = body.decode(errors="replace").strip() or f"the container engine returned status {status}"
    if status >= 500 and _VOLUME_PLUGIN_PREFIX not in message and _RUNTIME_UNAVAILABLE.search(message):
        return EngineUnavailableError(message)
    conflict = status == 409 or _STALE_SHIM.search(message) is not None
    return EngineError(_clarify_message(message), missing=status == 404, conflict=conflict)


def _clarify_message(message: str) -> str:
    """Rewrite the Engine's obscure subnet conflict error; return other messages unchanged."""
    match = _SUBNET_CONFLICT.search(message)
    if match is None:
        return message
    return (
        f"two of the container's networks have overlapping subnets ({match[1]} and {match[2]}); one "
        "may be the Engine's docker_gwbridge, which carries outbound traffic: recreate the cluster "
        "network with a different --subnet"
    )


async def multiplexed_frames(chunks: AsyncIterator[bytes], timestamps: bool) -> AsyncIterator[LogFrame]:
    """Yield a `LogFrame` per frame of Docker's multiplexed stream (8-byte header: stream, length).

    Raise `EngineError` if the Engine reports a read error, such as a corrupt log file.
    """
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
    """Yield frames from unframed TTY output, split into lines to separate timestamps from text.

    All pieces of a line have the same timestamp.
    """
    time = ""
    async for piece in split_lines(chunks, MAX_TTY_LINE):
        frame = LogFrame("stdout", piece, time) if time else _log_frame("stdout", piece, timestamps)
        if frame.time:
            frame = LogFrame(frame.stream, frame.data.replace(f"{frame.time} ".encode(), b""), frame.time)
        time = "" if piece.endswith(b"\n") else frame.time
        yield frame


async def split_lines(chunks: AsyncIterator[bytes], max_length: float = math.inf) -> AsyncIterator[bytes]:
    """Yield lines with their terminators, then any remainder. Lines over `max_length` come in pieces."""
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
    """Parse one line of a JSON stream. Raise `ConnectionError` if it was truncated."""
    try:
        value = json.loads(line)
    except ValueError:
        raise ConnectionError(f"the response was truncated after {line[-60:]!r}") from None
    return value if isinstance(value, dict) else {}


def _log_frame(stream: str, data: bytes, timestamps: bool) -> LogFrame:
    if not timestamps:
        return LogFrame(stream, data)
    stamp, _, text = data.partition(b" ")
    return LogFrame(stream, text, stamp.decode("ascii", "replace"))
