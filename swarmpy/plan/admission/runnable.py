"""Validation of container specs that no Engine could run, so that they are rejected instead of retried.

These rules hold on every Linux node, regardless of Engine version and plugins. Node-specific errors are
reported when the task starts. Templated values (environment, hostname, mounts) are checked in `limits`. Every
new rule belongs there too, because stored services may break it.
"""

import posixpath
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import msgspec

from swarmpy.model.errors import InvalidArgument
from swarmpy.model.network import fixed
from swarmpy.model.network.addressing import is_ip
from swarmpy.model.specs import (
    ContainerSpec,
    DNSConfig,
    Healthcheck,
    Mount,
    NetworkAttachment,
    TaskTemplate,
    Ulimit,
)
from swarmpy.plan.agent.network.endpoints import OPTION_PREFIX
from swarmpy.plan.allocator.attachments import PREDEFINED

MAX_SIGNAL = 64
MAX_HOSTNAME_LENGTH = 64
"""The kernel's limit, in bytes."""
MAX_UID = 2**31 - 1
"""The highest UID or GID that container runtimes accept."""
_SIGNAL_NAMES = (
    "ABRT ALRM BUS CHLD CLD CONT FPE HUP ILL INT IO IOT KILL PIPE POLL PROF PWR QUIT SEGV STKFLT STOP SYS "
    "TERM TRAP TSTP TTIN TTOU URG USR1 USR2 VTALRM WINCH XCPU XFSZ RTMIN RTMAX"
)
_SIGNALS = frozenset(
    [
        *_SIGNAL_NAMES.split(),
        *(f"RTMIN+{number}" for number in range(1, 16)),
        *(f"RTMAX-{number}" for number in range(1, 15)),
    ]
)
_CAPABILITY_NAMES = (
    "AUDIT_CONTROL AUDIT_READ AUDIT_WRITE BLOCK_SUSPEND BPF CHECKPOINT_RESTORE CHOWN DAC_OVERRIDE "
    "DAC_READ_SEARCH FOWNER FSETID IPC_LOCK IPC_OWNER KILL LEASE LINUX_IMMUTABLE MAC_ADMIN MAC_OVERRIDE "
    "MKNOD NET_ADMIN NET_BIND_SERVICE NET_BROADCAST NET_RAW PERFMON SETFCAP SETGID SETPCAP SETUID SYSLOG "
    "SYS_ADMIN SYS_BOOT SYS_CHROOT SYS_MODULE SYS_NICE SYS_PACCT SYS_PTRACE SYS_RAWIO SYS_RESOURCE SYS_TIME "
    "SYS_TTY_CONFIG WAKE_ALARM"
)
_CAPABILITIES = frozenset(_CAPABILITY_NAMES.split())
_ULIMIT_NAMES = (
    "core cpu data fsize locks memlock msgqueue nice nofile nproc rss rtprio rttime sigpending stack"
)
_ULIMITS = frozenset(_ULIMIT_NAMES.split())
_PROPAGATIONS = ("", "private", "rprivate", "slave", "rslave", "shared", "rshared")
_SYSCTL_PATTERN = re.compile(r"[a-zA-Z0-9_-]+(?:[./][a-zA-Z0-9_-]+)+\Z")
_VOLUME_NAME_PATTERN = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]+\Z")
_SPACE_OR_CONTROL = re.compile(r"[\s\x00-\x1f\x7f]")


def check(task: TaskTemplate) -> None:
    """Raise InvalidArgument for the first setting that no Engine would accept."""
    container = task.container
    _check_no_nul_bytes(container)
    _check_process(container)
    _check_signal(container.stop_signal)
    for flag, names in (("--cap-add", container.capability_add), ("--cap-drop", container.capability_drop)):
        _check_capabilities(flag, names)
    _check_sysctls(container.sysctls, task.networks)
    if not -1000 <= container.oom_score_adj <= 1000:
        raise InvalidArgument(
            f"invalid value {container.oom_score_adj}, range for oom score adj is [-1000, 1000]"
        )
    _check_ulimits(container.ulimits)
    _check_hostname(container.hostname)
    if container.dns_config is not None:
        _check_dns(container.dns_config)
    for entry in container.hosts:
        _check_host_entry(entry)
    _check_mounts(container.mounts)
    if container.healthcheck is not None:
        _check_healthcheck(container.healthcheck)
    for network in task.networks:
        _check_network(network)


def _check_no_nul_bytes(container: ContainerSpec) -> None:
    for text in _iter_strings(msgspec.to_builtins(container)):
        if "\x00" in text:
            raise InvalidArgument(f"invalid value {text[:64]!r}: must not contain a NUL byte")


def _iter_strings(value: Any) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict):
        for key, item in value.items():
            yield key
            yield from _iter_strings(item)
    elif isinstance(value, list | tuple):
        for item in value:
            yield from _iter_strings(item)


# ---------------------------------------------------------------- process


def _check_process(container: ContainerSpec) -> None:
    for variable in container.env:
        if not variable or variable.startswith("="):
            raise InvalidArgument(f"invalid environment variable: {variable}: the name is empty")
    if container.dir and not container.dir.startswith("/"):
        raise InvalidArgument(
            f"the working directory '{container.dir}' is invalid: it needs to be an absolute path"
        )
    parts = container.user.split(":")
    if len(parts) > 2:
        raise InvalidArgument(f"invalid user {container.user!r}: must be USER or USER:GROUP")
    if any(_exceeds_max_uid(part) for part in parts):
        raise InvalidArgument(
            f"invalid user {container.user!r}: user and group IDs must be from 0 to {MAX_UID}"
        )
    for group in container.groups:
        if not group or _exceeds_max_uid(group):
            raise InvalidArgument(
                f"invalid group {group!r}: must be a group name or a number from 0 to {MAX_UID}"
            )


def _exceeds_max_uid(text: str) -> bool:
    """Return whether `text` is a number too large for a UID or GID."""
    return text.isascii() and text.isdigit() and (len(text) > 20 or int(text) > MAX_UID)


def _check_signal(text: str) -> None:
    if not text:
        return
    if text.isascii() and text.isdigit():
        valid = len(text) < 4 and 1 <= int(text) <= MAX_SIGNAL
    else:
        valid = text.upper().removeprefix("SIG") in _SIGNALS
    if not valid:
        raise InvalidArgument(
            f"invalid stop signal {text!r}: must be a signal name, such as SIGTERM, or a number from 1 "
            f"to {MAX_SIGNAL}"
        )


def _check_capabilities(flag: str, names: Iterable[str]) -> None:
    for name in names:
        if name.upper() != "ALL" and name.upper().removeprefix("CAP_") not in _CAPABILITIES:
            raise InvalidArgument(
                f"unknown capability {name!r} in {flag}: must be a Linux capability, such as "
                "CAP_NET_ADMIN, or ALL"
            )


def _check_sysctls(sysctls: Mapping[str, str], networks: Iterable[NetworkAttachment]) -> None:
    host_network = any(network.target == "host" for network in networks)
    for name, value in sysctls.items():
        if not _SYSCTL_PATTERN.match(name) or not value.strip():
            shown = f"{name}={value}" if value else name
            raise InvalidArgument(
                f"invalid sysctl {shown!r}: must be NAME=VALUE, such as net.core.somaxconn=1024"
            )
        if host_network and name.replace("/", ".").startswith("net."):
            raise InvalidArgument(
                f"sysctl {name!r} cannot be set in the host network namespace: remove it, or use "
                "another network"
            )


def _check_ulimits(ulimits: Iterable[Ulimit]) -> None:
    seen: set[str] = set()
    for ulimit in ulimits:
        if ulimit.name not in _ULIMITS:
            raise InvalidArgument(
                f"invalid ulimit type {ulimit.name!r}: must be one of {', '.join(sorted(_ULIMITS))}"
            )
        if ulimit.name in seen:
            raise InvalidArgument(f"duplicate ulimit {ulimit.name}")
        seen.add(ulimit.name)
        for limit in (ulimit.soft, ulimit.hard):
            if limit < -1:
                raise InvalidArgument(
                    f"invalid ulimit {ulimit.name}: {limit} must be non-negative, or -1 for unlimited"
                )
        if ulimit.hard != -1 and not 0 <= ulimit.soft <= ulimit.hard:
            soft = "unlimited" if ulimit.soft == -1 else ulimit.soft
            raise InvalidArgument(
                f"invalid ulimit {ulimit.name}: soft limit {soft} exceeds hard limit {ulimit.hard}"
            )


def _check_healthcheck(healthcheck: Healthcheck) -> None:
    if not healthcheck.test:
        return
    kind = healthcheck.test[0]
    if kind not in {"NONE", "CMD", "CMD-SHELL"}:
        raise InvalidArgument(f"unknown health check type {kind!r}: must be NONE, CMD or CMD-SHELL")
    if kind != "NONE" and len(healthcheck.test) < 2:
        raise InvalidArgument(f"a health check of type {kind} needs a command")


# ---------------------------------------------------------------- names


def _check_hostname(text: str) -> None:
    if "{{" in text:
        return
    if _SPACE_OR_CONTROL.search(text):
        raise InvalidArgument(f"invalid hostname {text!r}: must not contain whitespace or control characters")
    if len(text.encode()) > MAX_HOSTNAME_LENGTH:
        raise InvalidArgument(
            f"invalid hostname '{text[:12]}…': must be at most {MAX_HOSTNAME_LENGTH} characters"
        )


def _check_dns(config: DNSConfig) -> None:
    for server in config.nameservers:
        if not is_ip(server):
            raise InvalidArgument(f"invalid DNS server {server!r}: must be an IP address")
    for label, values in (("search domain", config.search), ("option", config.options)):
        for value in values:
            if not value or _SPACE_OR_CONTROL.search(value):
                raise InvalidArgument(f"invalid DNS {label} {value!r}: must be a single word")


def _check_host_entry(entry: str) -> None:
    fields = entry.split()
    if len(fields) < 2 or not (fields[0] == "host-gateway" or is_ip(fields[0])):
        raise InvalidArgument(f"invalid host entry {entry!r}: must be an IP address followed by a name")


def _check_network(network: NetworkAttachment) -> None:
    if network.aliases and network.target in PREDEFINED:
        raise InvalidArgument(
            f"aliases require an overlay network: the {network.target} network has no service discovery"
        )
    for alias in network.aliases:
        labels = alias.removesuffix(".").split(".")
        if (
            _SPACE_OR_CONTROL.search(alias)
            or len(alias) > 253
            or not all(0 < len(label) < 64 for label in labels)
        ):
            raise InvalidArgument(
                f"invalid alias {alias!r}: must be a DNS name with at most 63 characters per label"
            )
    for option in network.driver_opts:
        if option.startswith(OPTION_PREFIX) and option not in fixed.OPTIONS:
            raise InvalidArgument(f"driver option {option} is reserved for swarmpy: remove it")


# ---------------------------------------------------------------- mounts


def _check_mounts(mounts: Iterable[Mount]) -> None:
    targets: set[str] = set()
    for mount in mounts:
        _check_mount(mount)
        if "{{" in mount.target:
            continue
        target = posixpath.normpath("/" + mount.target.lstrip("/"))
        if target == "/":
            raise InvalidArgument(
                f"invalid mount target {mount.target!r}: cannot mount over the container's root"
            )
        if target in targets:
            raise InvalidArgument(f"ContainerSpec: duplicate mount point: {mount.target}")
        targets.add(target)


def _check_mount(mount: Mount) -> None:
    if mount.bind_options is not None and mount.bind_options.propagation not in _PROPAGATIONS:
        raise InvalidArgument(
            f"invalid bind propagation {mount.bind_options.propagation!r}: must be private, rprivate, "
            "slave, rslave, shared or rshared"
        )
    config = mount.volume_options.driver_config if mount.volume_options is not None else None
    is_local = config is None or config.name in {"", "local"}  # other drivers have their own naming rules
    is_named = mount.type in {"", "volume"} and mount.source and "{{" not in mount.source
    if is_named and is_local and not _VOLUME_NAME_PATTERN.match(mount.source):
        raise InvalidArgument(
            f"invalid volume name {mount.source!r}: must be at least two characters and contain only "
            "letters, digits, _ . and -"
        )
