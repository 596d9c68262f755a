"""`swarmpy node add`: install this swarmpy on other machines over ssh, and join them to the cluster."""

import ipaddress
import json
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from swarmpy import __version__
from swarmpy.cli.commands.node import python_source
from swarmpy.cli.commands.node.handlers import add_labels, fetch_node
from swarmpy.cli.commands.node.tunnel import check_tunnel
from swarmpy.cli.format.human import escape_control
from swarmpy.cli.format.output import echo, warn
from swarmpy.cli.format.progress import POLL_INTERVAL, ProgressWriter
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.cli.parser.values import parse_key_values
from swarmpy.cli.ssh.shell import RemoteShell, root_shell
from swarmpy.client.api import DEFAULT_HOST, Client, path_segment
from swarmpy.client.outage import outlast_outage
from swarmpy.client.ssh.address import SshAddress, parse_address
from swarmpy.host import wheel
from swarmpy.host.changes import InstallError
from swarmpy.host.installation import DOCKER_SWARM_STATE, STATE_DIR

READY_TIMEOUT = 180.0
PAUSE_MARKER = "/run/swarmpy-node-add.paused"
"""Exists on a machine from its paused join until it has its labels, so that a second run may activate it."""
_ADDRESS_FLAGS = ("advertise-addr", "data-path-addr", "listen-addr")
SWARMPY = ("swarmpy", "-H", DEFAULT_HOST)
_JOIN_CONTINUES = "will continue in the background"
"""Part of the error of a join that takes over 20 s, as on a slow machine."""
_STEP_PREFIX = "==> "
"""Begins the lines in which install.sh announces a step."""


def add(parsed: ParsedArgs) -> int:
    """Add the machines one at a time, continuing after failures."""
    machines = _machines(parsed)
    _check_choices(parsed)
    python_source.chosen(parsed)
    client = Client(parsed.host)
    manager = fetch_node(client, "self")
    version = manager["Description"].get("SwarmpyVersion")
    if version and version != __version__:
        warn(f"Warning: this command installs swarmpy {__version__}, but the manager runs {version}")
    failed = False
    for machine in machines:
        try:
            _add_machine(client, parsed, machine, manager["ManagerStatus"]["Addr"])
        except (CommandError, InstallError) as error:
            warn(f"cannot add {machine.host}: {error}")
            failed = True
        except KeyboardInterrupt:
            warn(f"\nInterrupted: a step may still finish on {machine.host}; run the command again to go on.")
            raise
    return int(failed)


def _machines(parsed: ParsedArgs) -> list[SshAddress]:
    machines = [parse_address(text) for text in parsed.args]
    for machine in machines:
        if machine.socket:
            raise CommandError(f'invalid ssh address "{machine}": a machine to add has no socket path')
    for flag in _ADDRESS_FLAGS:
        if len(machines) > 1 and _is_one_machines_address(parsed.get_str(flag)):
            raise CommandError(
                f"--{flag} {parsed.get_str(flag)} cannot belong to several machines: name an interface, or "
                "add them one at a time"
            )
    return machines


def _check_choices(parsed: ParsedArgs) -> None:
    for flag, choices in (("role", ("worker", "manager")), ("availability", ("active", "pause", "drain"))):
        if parsed.has(flag) and parsed.get_str(flag).lower() not in choices:
            raise CommandError(f'invalid {flag} "{parsed.get_str(flag)}": use one of {", ".join(choices)}')


def _is_one_machines_address(text: str) -> bool:
    for host in (text, text.rpartition(":")[0]):
        with suppress(ValueError):
            return not ipaddress.ip_address(host.strip("[]")).is_unspecified
    return False


def _add_machine(client: Client, parsed: ParsedArgs, machine: SshAddress, manager_address: str) -> None:
    labels = parse_key_values(parsed.get_list("label"))
    # A join cannot carry labels, so the node joins paused, and one update labels and activates it.
    activate = bool(labels) and parsed.get_str("availability", "active").lower() == "active"
    progress = _Progress(machine.host)
    progress.step("Logging in")
    with root_shell(machine) as shell:
        progress.step("Checking the machine")
        info = daemon_info(shell)
        if node := _existing_node(client, shell, info):
            node_id = node["ID"]
            progress.step("Already in this cluster, so nothing is installed")
            check_tunnel(info["Swarm"])
            activate = activate and _awaits_labels(shell, node)
            _warn_of_unapplied(parsed, node, machine.host, activate=activate)
        else:
            _require_route(shell, manager_address)
            choice = python_source.chosen(parsed)
            is_current = info.get("ServerVersion") and info["Swarm"].get("SwarmpyVersion") == __version__
            if is_current and not choice:
                progress.step(f"swarmpy {__version__} is running already")
            else:
                _install(shell, choice, progress)
            shell.run(["touch", PAUSE_MARKER] if activate else ["rm", "-f", PAUSE_MARKER])
            node_id = _join(client, shell, parsed, manager_address, progress, paused=activate)
        if labels:
            outlook = "It has joined: run the command again to label it."
            outlast_outage(lambda: add_labels(client, node_id, labels, activate=activate), warn, outlook)
            shell.run(["rm", "-f", PAUSE_MARKER])
    progress.step("Waiting until the node is Ready")
    node = _await_ready(client, node_id)
    echo(f"Node {node['Description']['Hostname']} ({node_id}) is Ready as a {node['Spec']['Role']}.")


def daemon_info(shell: RemoteShell) -> dict[str, Any]:
    """Return the machine's `swarmpy info`, or {} if no daemon answers there."""
    result = shell.run([*SWARMPY, "info", "--format", "json"])
    with suppress(ValueError):
        info = json.loads(result.output.rpartition("\n")[2])
        if isinstance(info, dict) and isinstance(info.get("Swarm"), dict):
            return info
    return {}


def _existing_node(client: Client, shell: RemoteShell, info: dict[str, Any]) -> Any:
    """Return the machine's node in this cluster, or None if it is in no cluster. Raises CommandError."""
    if not shell.run(["test", "-e", DOCKER_SWARM_STATE]).status:
        raise _refusal("its Docker Engine is part of a Docker swarm. Run `docker swarm leave` there first")
    if not info:
        if not shell.run(["test", "-e", str(STATE_DIR / "node.json")]).status:
            raise _refusal(
                "it has joined a cluster, but its daemon does not answer. Run `systemctl start swarmpy` there"
            )
        return None
    state = info["Swarm"].get("LocalNodeState")
    node_id = info["Swarm"].get("NodeID")
    if state == "inactive":
        return None
    if not node_id:
        raise _refusal(f'its node is in the state "{state}". See `swarmpy info` there')
    node = next((node for node in client.get("/nodes") if node["ID"] == node_id), None)
    if node is None:
        raise _refusal(
            "it is part of another cluster, or was removed from this one. Run `swarmpy leave` there first"
        )
    hostname = node["Description"].get("Hostname")
    if hostname and info.get("Name") and hostname != info["Name"]:
        raise _refusal(
            f"it has the identity of node {hostname}. If it is a clone, run `swarmpy leave --force` there"
        )
    return node


def _refusal(reason: str) -> CommandError:
    return CommandError(f"{reason}. Nothing was changed.")


def _awaits_labels(shell: RemoteShell, node: Any) -> bool:
    """Return whether an interrupted run left the node paused, and nobody has labelled it since."""
    untouched = node["Spec"]["Availability"] == "pause" and not node["Spec"].get("Labels")
    return untouched and not shell.run(["test", "-e", PAUSE_MARKER]).status


def _warn_of_unapplied(parsed: ParsedArgs, node: Any, host: str, *, activate: bool) -> None:
    wanted = {"role": parsed.get_str("role")}
    if not activate:
        wanted["availability"] = parsed.get_str("availability", "active")
    for flag, value in wanted.items():
        current = node["Spec"][flag.capitalize()]
        if value and value.lower() != current:
            warn(f'Warning: {host} keeps the {flag} "{current}"; change it with `swarmpy node update`')
    if python_source.chosen(parsed):
        warn(f"Warning: {host} keeps its Python; change it with `swarmpy node upgrade`")
    version = node["Description"].get("SwarmpyVersion")
    if version and version != __version__:
        warn(f"Warning: {host} keeps swarmpy {version}; upgrade it with `swarmpy node upgrade`")


def _require_route(shell: RemoteShell, manager_address: str) -> None:
    host, _, port = manager_address.rpartition(":")
    result = shell.run(["timeout", "15", "bash", "-c", ': <"/dev/tcp/$0/$1"', host.strip("[]"), port])
    if result.status:
        reason = result.output.rpartition(": ")[2] or "timed out"
        raise _refusal(
            f"it cannot connect to the manager at {manager_address} ({reason}). Allow that connection"
        )


def _install(shell: RemoteShell, choice: str, progress: _Progress) -> None:
    progress.step(f"Uploading swarmpy {__version__}")
    directory = shell.upload(
        {"install.sh": wheel.host_file("install.sh"), wheel.WHEEL_NAME: wheel.build_wheel()}
    )
    command = ["bash", f"{directory}/install.sh", f"{directory}/{wheel.WHEEL_NAME}"]
    _run_step(shell, "the installation", [*python_source.environment(choice), *command], progress)


def _join(
    client: Client,
    shell: RemoteShell,
    parsed: ParsedArgs,
    manager_address: str,
    progress: _Progress,
    *,
    paused: bool,
) -> str:
    """Join the machine and return its node's ID."""
    role = parsed.get_str("role", "worker").lower()
    progress.step(f"Joining {manager_address} as a {role}")
    flags = [f"--{flag}={parsed.get_str(flag)}" for flag in _ADDRESS_FLAGS if parsed.has(flag)]
    if availability := "pause" if paused else parsed.get_str("availability"):
        flags.append(f"--availability={availability}")
    token = client.get("/swarm")["JoinTokens"][role.capitalize()]
    join = [*SWARMPY, "join", "--token-file=-", *flags, manager_address]
    try:
        _run_step(shell, "joining", join, progress, token)
    except CommandError as error:
        if _JOIN_CONTINUES not in str(error):
            raise
    return _await_node_id(shell)


def _await_node_id(shell: RemoteShell) -> str:
    """Return the machine's node ID once its join has ended. Raises CommandError."""
    deadline = time.monotonic() + READY_TIMEOUT
    while swarm := daemon_info(shell).get("Swarm"):
        if swarm.get("NodeID"):
            return str(swarm["NodeID"])
        if swarm.get("LocalNodeState") != "pending" or time.monotonic() > deadline:
            cause = swarm.get("Error") or "it timed out"
            raise CommandError(f"joining failed: {cause}. See `swarmpy info` there.")
        time.sleep(POLL_INTERVAL)
    raise CommandError("its daemon no longer answers; see `journalctl -u swarmpy` there")


def _run_step(
    shell: RemoteShell, what: str, words: Sequence[str], progress: _Progress, secret: str = ""
) -> None:
    result = shell.run(words, secret=secret, on_line=progress.output)
    progress.end_step()
    if result.status:
        lines = "".join(f"\n    {line}" for line in result.output.splitlines())
        raise CommandError(f"{what} failed. Correct the cause and run the command again. Its output:{lines}")


def _await_ready(client: Client, node_id: str) -> Any:
    """Return the node once it is Ready and, if it is a manager, reachable. Raises CommandError."""
    deadline = time.monotonic() + READY_TIMEOUT
    outlook = f"Node {node_id} has joined: see 'swarmpy node ls'."
    while True:
        node = outlast_outage(lambda: client.get(f"/nodes/{path_segment(node_id)}"), warn, outlook)
        problem = _not_ready(node)
        if not problem:
            return node
        if time.monotonic() > deadline:
            raise CommandError(
                f"node {node_id} has joined, but is not Ready after {READY_TIMEOUT:g} s: {problem}. Run "
                "`swarmpy doctor` on it."
            )
        time.sleep(POLL_INTERVAL)


def _not_ready(node: Any) -> str:
    status = node["Status"]
    if status["State"] != "ready":
        return status.get("Message") or f"its state is {status['State']}"
    reachable = (node.get("ManagerStatus") or {}).get("Reachability") == "reachable"
    return "" if reachable or node["Spec"]["Role"] != "manager" else "the other managers cannot reach it"


class _Progress:
    """Prints a line for each step on one machine. On a terminal, the step's latest output follows it."""

    def __init__(self, host: str) -> None:
        self._host = host
        self._step = ""
        self._writer: ProgressWriter | None = None

    def step(self, text: str) -> None:
        """Begin a step."""
        self.end_step()
        self._step, self._writer = text, ProgressWriter(sys.stdout, plain=not sys.stdout.isatty())
        self._writer.update_line(self._host, text)

    def end_step(self) -> None:
        """Remove the latest output from the step's line."""
        if self._writer:
            self._writer.update_line(self._host, self._step)

    def output(self, line: str) -> None:
        """Show a line that a remote command printed."""
        assert self._writer
        if line.startswith(_STEP_PREFIX):
            self.step(line.removeprefix(_STEP_PREFIX))
        elif line.startswith(("WARNING", "Warning:")):
            self._writer.report(f"{self._host}: {line}")
        elif sys.stdout.isatty():
            self._writer.update_line(self._host, self._step, f": {escape_control(' '.join(line.split()))}")
