"""`swarmpy install` and `uninstall`: inspect the host, plan the changes and apply them."""

import os
import pwd
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from swarmpy import __version__
from swarmpy.cli import upgrade_check
from swarmpy.cli.commands.swarm.start_daemon import SYSTEMD_RUN_DIR
from swarmpy.cli.commands.system.doctor import ENGINE_HOST, try_get
from swarmpy.cli.format.output import echo, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client, is_remote
from swarmpy.host import checks, installation, probe
from swarmpy.host.changes import Change, InstallError, Run, Write
from swarmpy.host.installation import API, CONTEXT, DOCKER_SWARM_STATE, STATE_DIR, Machine
from swarmpy.host.versions import is_before_previous

_ENGINE_OPTIONS = Path("/etc/default/docker")
_RELOAD_TIMEOUT = 15.0


def install(parsed: ParsedArgs) -> int:
    """Install the systemd service and start it, or restart it with this version."""
    try:
        machine = _inspect_host(parsed)
        changes = installation.install(machine, probe.packaged_units())
    except InstallError as error:
        raise CommandError(f"swarmpy install: {error}. Nothing was changed.") from None
    if not parsed.get_bool("force"):
        _check_cluster()
    if not _apply_changes("install", changes, dry_run=parsed.get_bool("dry-run")):
        return 0
    _await_live_restore()
    for user, endpoint in machine.contexts.items():
        if endpoint not in ("", API):
            warn(f"WARNING: {user} has a docker context named {CONTEXT} for {endpoint}; it was not changed.")
    echo(f"\nswarmpy {__version__} is running. Run `swarmpy doctor` to check this host.")
    if not machine.in_cluster:
        echo("Start a cluster with `swarmpy init`, or join one with `swarmpy join`.")
    if machine.contexts:
        echo(f"To make plain `docker service ls` work, type:\n\n    docker context use {CONTEXT}\n")
    return 0


def _check_cluster() -> None:
    """Refuse to upgrade beside older nodes. On a manager, list the settings that will change."""
    status = try_get(API, "/swarmpy/v1/status", "the swarmpy daemon")[0]
    if status is None or status["node"]["state"] == "inactive":
        return
    notice: list[str] = []
    older = {"this node": status["version"]} if is_before_previous(status["version"]) else {}
    advice = "If the managers are upgraded already, stop only this daemon and install again. "
    if (status.get("cluster") or {}).get("available"):
        get = Client(API, timeout=upgrade_check.TIMEOUT).get
        older, advice = upgrade_check.older_nodes(get), ""
        notice = upgrade_check.upgrade_notice(get) if older else []
    if older:
        reason = upgrade_check.describe_older(older, notice)
        raise CommandError(f"swarmpy install: {reason}\n{advice}Nothing was changed.")


def _await_live_restore() -> None:
    """Wait until live-restore is enabled. The Engine reloads asynchronously and reports a rejected config
    only in its log.
    """
    deadline = time.monotonic() + _RELOAD_TIMEOUT
    while not (try_get(ENGINE_HOST, "/info", "the Docker Engine")[0] or {}).get("LiveRestoreEnabled"):
        if time.monotonic() > deadline:
            raise CommandError(
                "swarmpy install: the daemon is running, but the Engine did not turn live-restore on. It "
                f"may have rejected a key in {installation.DAEMON_JSON}, and would then fail at its next "
                "start: see `journalctl -u docker`, correct the file and run `swarmpy install` again."
            )
        time.sleep(0.5)


def uninstall(parsed: ParsedArgs) -> int:
    """Undo `install`."""
    try:
        changes = installation.uninstall(_inspect_host(parsed), force=parsed.get_bool("force"))
    except InstallError as error:
        raise CommandError(f"swarmpy uninstall: {error}. Nothing was changed.") from None
    if not changes:
        echo("The swarmpy service is not installed.")
    elif _apply_changes("uninstall", changes, dry_run=parsed.get_bool("dry-run")):
        echo("\nThe swarmpy service is removed. The Docker Engine, its images and its volumes are kept.")
        if sys.prefix.startswith("/opt/swarmpy/"):
            echo("To remove the program as well, type:\n\n    rm -r /opt/swarmpy /usr/local/bin/swarmpy\n")
    return 0


def _apply_changes(action: str, changes: Sequence[Change], *, dry_run: bool) -> bool:
    """Print each change and, unless it is a dry run, apply it. Returns whether they were applied."""
    for change in changes:
        echo(f"would {change}" if dry_run else str(change))
        if dry_run:
            if isinstance(change, Write):
                for line in change.diff():
                    echo(f"    {line}")
            continue
        sys.stdout.flush()
        try:
            change.apply()
        except (InstallError, OSError) as error:
            if not (isinstance(change, Run) and change.optional):
                raise CommandError(
                    f"swarmpy {action}: could not {change}: {error}\n"
                    f"The steps before it were done. Correct the cause and run `swarmpy {action}` again."
                ) from None
            warn(f"WARNING: could not {change}: {error}")
    return not dry_run


def _inspect_host(parsed: ParsedArgs) -> Machine:
    """Collect the host state that the installation plan depends on. Raises InstallError."""
    if is_remote(parsed.host):
        raise InstallError(
            "it acts on the machine that it runs on, but -H, SWARMPY_HOST or the context names another one. "
            "Log in there to run it, or add --context default to run it here"
        )
    if os.geteuid() != 0 and not parsed.get_bool("dry-run"):
        raise InstallError("only root can change system services. Run it with sudo")
    files = probe.files(installation.FILES)
    engine_unit = probe.output("systemctl", "cat", "docker.service")
    # Querying a stopped Engine would start it through socket activation.
    running = probe.is_active("docker.service")
    engine = try_get(ENGINE_HOST, "/info", "the Docker Engine")[0] if running else None
    status = try_get(API, "/swarmpy/v1/status", "the swarmpy daemon")[0] if running else None
    users = [pwd.getpwuid(os.geteuid()).pw_name]
    if os.geteuid() == 0:
        users += [os.environ.get("SUDO_USER", "root"), *installation.recorded_users(files)]
    return Machine(
        kernel=os.uname().release,
        systemd=os.path.isdir(SYSTEMD_RUN_DIR),
        python=sys.executable,
        files=files,
        modules=probe.loadable_modules(),
        engine_unit="\n".join([engine_unit, *probe.files([_ENGINE_OPTIONS]).values()]) if engine_unit else "",
        engine_running=running,
        engine_version=str((engine or {}).get("ServerVersion", "")),
        engine_in_swarm=checks.in_docker_swarm(engine) if engine else os.path.exists(DOCKER_SWARM_STATE),
        engine_live_restore=bool((engine or {}).get("LiveRestoreEnabled")),
        contexts=probe.docker_contexts(CONTEXT, users),
        in_cluster=status["node"]["state"] != "inactive"
        if status
        else os.path.exists(STATE_DIR / "node.json"),
    )
