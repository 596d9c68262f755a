"""Plans `swarmpy install` and `swarmpy uninstall`: pure functions from the host's state to changes.

All preconditions are checked during planning, so a rejected command changes nothing.
"""

import json
import re
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

from swarmpy.host import versions
from swarmpy.host.changes import Change, InstallError, Remove, Run, Write

UNIT = Path("/etc/systemd/system/swarmpy.service")
SHUTDOWN_UNIT = UNIT.with_name("swarmpy-shutdown.service")
MODULES = Path("/etc/modules-load.d/swarmpy.conf")
KERNEL_HOOK = Path("/etc/kernel/postinst.d/swarmpy")
NEEDRESTART = Path("/etc/needrestart/conf.d/swarmpy.conf")
DAEMON_JSON = Path("/etc/docker/daemon.json")
RECORD = Path("/etc/swarmpy/install.json")
FILES = (UNIT, SHUTDOWN_UNIT, MODULES, KERNEL_HOOK, NEEDRESTART, DAEMON_JSON, RECORD)
REBOOT_REQUIRED = "/run/reboot-required"
"""Created by the packages whose upgrade needs a reboot."""
STATE_DIR = Path("/var/lib/swarmpy")
RUNTIME_DIR = Path("/run/swarmpy")
"""systemd keeps it when the unit stops, for the containers that mount it."""
DOCKER_SWARM_STATE = "/var/lib/docker/swarm/docker-state.json"
"""Exists while the Engine is part of a Docker swarm."""
CONTEXT = "swarmpy"
API = "unix:///run/swarmpy/swarmpy.sock"

_PROGRAM = "/usr/bin/env swarmpy"
"""The command as written in the packaged unit."""
_LIVE_RESTORE = "live-restore"
_KERNEL_HOOK = f"""#!/bin/sh
# Written by `swarmpy install`. Debian's kernel packages do not ask for a reboot by themselves.
touch {REBOOT_REQUIRED} || true
"""
_NEEDRESTART = r"""# Written by `swarmpy install`. With autolock, a manager that restarts is locked, so one
# night's updates would cost the quorum. `swarmpy doctor` says when the daemon needs a restart.
$nrconf{override_rc}{qr(^swarmpy(-shutdown)?\.service$)} = 0;
"""


@dataclass(frozen=True, slots=True)
class Machine:
    """The host state that installation depends on."""

    kernel: str
    systemd: bool
    python: str
    """The interpreter that has swarmpy."""
    files: Mapping[Path, str] = field(default_factory=dict)
    """The content of each of `FILES` that exists."""
    modules: tuple[str, ...] = ()
    """The kernel modules that swarmpy uses and that can be loaded here."""
    engine_unit: str = ""
    """docker.service with its drop-ins and options; "" if there is none."""
    engine_running: bool = False
    engine_version: str = ""
    engine_in_swarm: bool = False
    engine_live_restore: bool = False
    contexts: Mapping[str, str] = field(default_factory=dict)
    """For each user who should have the docker context, its current endpoint or ""."""
    in_cluster: bool = False


@dataclass(frozen=True, slots=True)
class Record:
    """The changes that installation made outside swarmpy's own files, so that uninstall reverts only
    those.
    """

    version: int = 1
    live_restore_was: str = ""
    """"no file", "unset" or "false" if installing set it; "" otherwise."""
    contexts: tuple[str, ...] = ()
    """Users for whom the docker context was created."""


def install(machine: Machine, packaged: Mapping[Path, str]) -> list[Change]:
    """Return the changes that install or upgrade the service, given the text of both units.

    Raises InstallError.
    """
    _require_fit(machine)
    record = _record(machine)
    live_restore, was = _enable_live_restore(machine)
    users = [user for user, endpoint in machine.contexts.items() if not endpoint]
    record = replace(
        record,
        live_restore_was=record.live_restore_was or was,
        contexts=tuple(sorted({*record.contexts, *users})),
    )
    unit = packaged[UNIT].replace(_PROGRAM, f"{_systemd_quoted(machine.python)} -P -m swarmpy")
    modules = "".join(f"{line}\n" for line in ("# Written by `swarmpy install`.", *machine.modules))
    engine = _systemctl("reload" if machine.engine_running else "start", "docker.service")
    create = ("docker", "context", "create", CONTEXT, "--docker", f"host={API}")
    return [
        *_write(machine, RECORD, _json(asdict(record))),  # first, so that an interrupted run can be undone
        *live_restore,
        *_write(machine, MODULES, modules),
        *([Run(("modprobe", "-a", *machine.modules), optional=True)] if machine.modules else []),
        *_write(machine, KERNEL_HOOK, _KERNEL_HOOK, mode=0o755),
        *_write(machine, NEEDRESTART, _NEEDRESTART),
        *_write(machine, SHUTDOWN_UNIT, packaged[SHUTDOWN_UNIT]),
        *_write(machine, UNIT, unit),
        _systemctl("daemon-reload"),
        _systemctl("enable", "swarmpy.service"),
        _systemctl("restart", "swarmpy.service"),
        *([] if machine.engine_live_restore else [engine]),
        *(Run(create, user, optional=True) for user in users),
    ]


def uninstall(machine: Machine, *, force: bool) -> list[Change]:
    """Return the changes that undo `install`, keeping volumes, images and the Engine. Raises InstallError."""
    if machine.in_cluster and not force:
        raise InstallError(
            "this node is part of a cluster, and its containers and firewall rules would be left "
            "behind. Run `swarmpy leave` first, or use --force to remove the service anyway"
        )
    record = _record(machine)
    changes: list[Change] = [
        Run(("docker", "context", "rm", "--force", CONTEXT), user, optional=True)
        for user in record.contexts
        if machine.contexts.get(user) == API
    ]
    if SHUTDOWN_UNIT in machine.files:
        changes += [_systemctl("stop", SHUTDOWN_UNIT.name), Remove(SHUTDOWN_UNIT)]
    if UNIT in machine.files:
        changes += [
            _systemctl("disable", "--now", "swarmpy.service"),
            Remove(UNIT),
            _systemctl("daemon-reload"),
        ]
        if not machine.in_cluster:
            changes += [Remove(STATE_DIR), Remove(RUNTIME_DIR)]
    changes += [Remove(path) for path in (MODULES, KERNEL_HOOK, NEEDRESTART) if path in machine.files]
    changes += _restore_live_restore(machine, record.live_restore_was)
    if RECORD in machine.files:
        changes += [Remove(RECORD), Remove(RECORD.parent)]
    return changes


def recorded_users(files: Mapping[Path, str]) -> tuple[str, ...]:
    """Return the users for whom an earlier installation created the docker context. Raises InstallError."""
    return _parse_record(files.get(RECORD)).contexts


def _require_fit(machine: Machine) -> None:
    if problem := versions.kernel_problem(machine.kernel):
        raise InstallError(f"{problem}. Install a newer kernel and reboot")
    if not machine.systemd:
        raise InstallError("systemd is not running here. Have your init system run `swarmpy daemon` as root")
    if not machine.engine_unit:
        raise InstallError(
            "there is no docker.service. Install a Docker Engine (the package docker.io or docker-ce; "
            "the snap is not supported)"
        )
    if problem := versions.engine_problem(machine.engine_version):
        raise InstallError(f"{problem}. Upgrade the Engine")
    if machine.engine_in_swarm:
        raise InstallError(
            "the Docker Engine is part of a Docker swarm, where it cannot start with live-restore. "
            "Run `docker swarm leave` first"
        )
    start = re.search(r"^ExecStart=.* daemon\b(.*)", machine.files.get(UNIT, ""), re.MULTILINE)
    if start and (edited := start[1].replace("--group docker", "").replace("$SWARMPY_OPTS", "").strip()):
        raise InstallError(
            f"{UNIT} would be replaced, but it passes custom options to the daemon ({edited}). Move "
            'them to SWARMPY_OPTS="..." in /etc/default/swarmpy and remove them from the unit'
        )


def _enable_live_restore(machine: Machine) -> tuple[list[Change], str]:
    """Return the changes that enable live-restore, and its previous setting."""
    config = engine_config(machine.files)
    # dockerd refuses to start if an option is both a flag and in the file.
    is_flag = re.search(rf"^[^#\n]*--{_LIVE_RESTORE}\b", machine.engine_unit, re.MULTILINE)
    if is_flag or config.get(_LIVE_RESTORE) is True:
        return [], ""
    if DAEMON_JSON not in machine.files:
        was = "no file"
    elif _LIVE_RESTORE in config:
        was = "false"
    else:
        was = "unset"
    return _write(machine, DAEMON_JSON, _json(config | {_LIVE_RESTORE: True})), was


def _restore_live_restore(machine: Machine, was: str) -> list[Change]:
    if not was or (config := engine_config(machine.files)).get(_LIVE_RESTORE) is not True:
        return []
    if was == "false":
        config[_LIVE_RESTORE] = False
    else:
        del config[_LIVE_RESTORE]
    if was == "no file" and not config:
        return [Remove(DAEMON_JSON)]
    return _write(machine, DAEMON_JSON, _json(config))


def engine_config(files: Mapping[Path, str]) -> dict[str, Any]:
    """Parse daemon.json. Raises InstallError."""
    try:
        config = json.loads(files.get(DAEMON_JSON, "").strip() or "{}")
    except (ValueError, RecursionError) as error:
        raise InstallError(f"{DAEMON_JSON} is not valid JSON ({error}). Correct it and try again") from None
    if not isinstance(config, dict):
        raise InstallError(f"{DAEMON_JSON} must hold a JSON object. Correct it and try again")
    return config


def _record(machine: Machine) -> Record:
    return _parse_record(machine.files.get(RECORD))


def _parse_record(text: str | None) -> Record:
    if text is None:
        return Record()
    try:
        found = json.loads(text)
        return Record(
            live_restore_was=str(found["live_restore_was"]), contexts=tuple(map(str, found["contexts"]))
        )
    except (ValueError, KeyError, TypeError) as error:
        raise InstallError(f"{RECORD} is damaged ({error!r}). Remove it and try again") from None


def _write(machine: Machine, path: Path, text: str, mode: int = 0o644) -> list[Change]:
    before = machine.files.get(path)
    return [] if text == before else [Write(path, text, before, mode)]


def _json(value: Mapping[str, Any]) -> str:
    return json.dumps(value, indent=2) + "\n"


def _systemctl(*words: str) -> Run:
    return Run(("systemctl", *words))


def _systemd_quoted(path: str) -> str:
    """Quote `path` as the first word of ExecStart."""
    return '"' + path.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%") + '"'
