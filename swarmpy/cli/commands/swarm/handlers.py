"""Handlers for `swarmpy init`, `join`, `join-token`, `leave` and `swarm update`."""

import os
from typing import Any

from swarmpy.cli.commands.node.log_loss import warn_of_log_loss
from swarmpy.cli.commands.service.routes import apply_route_settings
from swarmpy.cli.commands.service.spec import apply_fields, ensure_section
from swarmpy.cli.commands.swarm import acme, listener, snapshot_password, underlay
from swarmpy.cli.commands.swarm.settings import apply_settings
from swarmpy.cli.commands.swarm.table import GROUP, SPEC_FLAGS
from swarmpy.cli.format.output import echo, print_warnings, warn
from swarmpy.cli.parser.definitions import ParsedArgs
from swarmpy.cli.token_file import read_token_file
from swarmpy.client.api import Client, is_remote, is_tcp
from swarmpy.client.conflicts import update_cluster
from swarmpy.client.errors import (
    CommandError,
    ConnectionLostError,
    DaemonUnreachableError,
    RequestTimeoutError,
)
from swarmpy.host.versions import kernel_problem
from swarmpy.model.labels import releases
lazy from swarmpy.cli.commands.swarm.start_daemon import start_daemon
lazy from swarmpy.cli.parser.help_text import command_help

DEFAULT_PORT = "2377"
EXIT_INTERRUPTED = 130
LEAVE_TIMEOUT = 540.0
"""Seconds. A leaving node hands over its snapshots, gives its tasks a minute to stop, then cleans up."""
START_TIMEOUT = 300.0
"""Seconds for a request that starts a manager or an agent. The daemon goes on without its client, so an
`init` that gave up would create a cluster without showing its unlock key or sending its ACME settings.
"""


def _availability(parsed: ParsedArgs) -> str:
    value = parsed.get_str("availability").lower() if parsed.has("availability") else ""
    if value not in ("", "active", "pause", "drain"):
        raise CommandError(
            f'invalid availability "{parsed.get_str("availability")}", '
            "only active, pause and drain are supported"
        )
    return value


def listen_address(parsed: ParsedArgs) -> str:
    """Return the listen address, adding the default port if it has none."""
    text = parsed.get_str("listen-addr") or f"0.0.0.0:{DEFAULT_PORT}"
    bare = text.rpartition("]")[2]
    return text if ":" in bare else f"{text}:{DEFAULT_PORT}"


def connect_or_start_daemon(parsed: ParsedArgs) -> Client:
    """Return a client for the daemon, starting the daemon if it is on this machine and not running."""
    if is_remote(parsed.host):
        return Client(parsed.host, timeout=START_TIMEOUT)
    if problem := kernel_problem(os.uname().release):
        warn(f"WARNING: {problem}. Overlay networks and published ports may not work on this node.")
    client = Client(parsed.host)
    try:
        client.ping()
    except DaemonUnreachableError:
        start_daemon(client.host)
    return Client(parsed.host, timeout=START_TIMEOUT)


def report_interrupted(action: str, advice: str = "") -> int:
    """Warn that the daemon may still carry out `action`, and return the exit code."""
    warn(f"\nInterrupted: the daemon may still {action}; run `swarmpy info` to check its state.{advice}")
    return EXIT_INTERRUPTED


def init(parsed: ParsedArgs) -> int:
    """Create a cluster."""
    availability = _availability(parsed)
    acme_settings = acme.read_settings(parsed, new_cluster=True)
    spec: dict[str, Any] = {}
    apply_fields(spec, SPEC_FLAGS, parsed)
    apply_route_settings(spec, parsed)
    apply_settings(spec, parsed)
    if parsed.has("autolock"):
        spec["EncryptionConfig"] = {"AutoLockManagers": parsed.get_bool("autolock")}
    pools = [pool for text in parsed.get_list("default-addr-pool") for pool in text.split(",") if pool]
    body = {
        "ListenAddr": listen_address(parsed),
        "AdvertiseAddr": parsed.get_str("advertise-addr"),
        "DataPathAddr": parsed.get_str("data-path-addr"),
        "DataPathPort": parsed.values.get("data-path-port", 0),
        "DefaultAddrPool": pools,
        "SubnetSize": parsed.values.get("default-addr-pool-mask-length", 24),
        "ForceNewCluster": parsed.get_bool("force-new-cluster"),
        "AutoLockManagers": parsed.get_bool("autolock"),
        "Availability": availability,
        "Spec": spec,
    }
    if underlay_spec := underlay.read_spec(parsed):
        body["Underlay"] = underlay_spec
    client = connect_or_start_daemon(parsed)
    try:
        node = client.call("POST", "/swarm/init", body)
    except KeyboardInterrupt:
        return report_interrupted("create the cluster", _remaining_steps(parsed))
    except (ConnectionLostError, RequestTimeoutError) as error:
        raise CommandError(error.message + _remaining_steps(parsed)) from None
    echo(f"Swarm initialized: current node ({node}) is now a manager.\n")
    underlay.print_port(client)
    _print_join_command(client, node, "worker")
    echo("To add a manager to this swarm, run 'swarmpy join-token manager' and follow the instructions.")
    snapshot_password.show_at_init(client, is_new=not parsed.get_bool("force-new-cluster"))
    if parsed.get_bool("autolock"):
        _print_unlock_key(client)
    if acme_settings:
        client.call("POST", acme.PATH, acme_settings)
    listener.apply(client, parsed)
    return 0


def _remaining_steps(parsed: ParsedArgs) -> str:
    """Return how to do by hand what `init` does after the daemon's reply, as lines to append to a message."""
    steps = ""
    if parsed.get_bool("autolock"):
        steps += "\n  Store the key from `swarmpy swarm unlock-key`: the manager cannot restart without it."
    if unsent := parsed.given & (acme.FLAG_NAMES | listener.FLAG_NAMES):
        flags = ", ".join(f"--{name}" for name in sorted(unsent))
        steps += f"\n  Repeat these flags with `swarmpy swarm update`: {flags}"
    return f"\nIf the cluster is created:{steps}" if steps else ""


def _print_unlock_key(client: Client) -> None:
    echo("\n" + unlock_instructions(client.get("/swarm/unlockkey")["UnlockKey"]))


def unlock_instructions(key: str) -> str:
    """Return Docker's text that presents the unlock key."""
    return (
        "To unlock a swarm manager after it restarts, run the `swarmpy swarm unlock`\n"
        f"command and provide the following key:\n\n    {key}\n\n"
        "Remember to store this key in a password manager, since without it you\n"
        "will not be able to restart the manager."
    )


def _print_join_command(client: Client, node: str, role: str) -> None:
    """Print the join command for `role`, or nothing if `node` is not a manager."""
    address = (client.get(f"/nodes/{node}").get("ManagerStatus") or {}).get("Addr", "")
    tokens = client.get("/swarm")["JoinTokens"]
    if address:
        echo(
            f"To add a {role} to this swarm, run the following command:\n\n"
            f"    swarmpy join --token {tokens[role.capitalize()]} {address}\n"
        )


def _join_token(parsed: ParsedArgs) -> str:
    """Return the value of --token, or the first line of --token-file."""
    if not parsed.has("token-file"):
        return parsed.get_str("token")
    if parsed.has("token"):
        raise CommandError("--token and --token-file cannot be used together")
    path = parsed.get_str("token-file")
    if not (token := read_token_file(path)):
        raise CommandError(
            f'--token-file "{path}" holds no token; get one with `swarmpy join-token -q worker`'
        )
    return token


def join(parsed: ParsedArgs) -> int:
    """Join a cluster."""
    body = {
        "ListenAddr": listen_address(parsed),
        "AdvertiseAddr": parsed.get_str("advertise-addr"),
        "DataPathAddr": parsed.get_str("data-path-addr"),
        "RemoteAddrs": [parsed.args[0]],
        "JoinToken": _join_token(parsed),
        "Availability": _availability(parsed),
    }
    client = connect_or_start_daemon(parsed)
    try:
        client.call("POST", "/swarm/join", body)
        swarm = client.get("/info")["Swarm"]
    except KeyboardInterrupt:
        return report_interrupted("join the cluster")
    echo(f"This node joined a swarm as a {'manager' if swarm.get('ControlAvailable') else 'worker'}.")
    if swarm.get("SwarmpyTunnel") == "down":
        underlay.await_tunnel(client)
    return 0


def join_token(parsed: ParsedArgs) -> int:
    """Show or rotate a join token."""
    role = parsed.args[0]
    if role not in ("worker", "manager"):
        raise CommandError(f"unknown role {role}")
    client = Client(parsed.host)
    if parsed.get_bool("rotate"):
        update_cluster(client, rotate=f"rotate{role.capitalize()}Token")
        if not parsed.get_bool("quiet"):
            echo(f"Successfully rotated {role} join token.\n")
    if parsed.get_bool("quiet"):
        echo(client.get("/swarm")["JoinTokens"][role.capitalize()])
        return 0
    _print_join_command(client, client.get("/info")["Swarm"]["NodeID"], role)
    return 0


def has_autolock(client: Client) -> bool:
    """Return whether a manager needs the unlock key when it starts."""
    return bool((client.get("/swarm")["Spec"].get("EncryptionConfig") or {}).get("AutoLockManagers"))


def leave(parsed: ParsedArgs) -> int:
    """Leave the cluster."""
    client = Client(parsed.host, timeout=LEAVE_TIMEOUT)
    if is_tcp(client.host) and "," in client.host:
        raise CommandError("the address lists several managers: name the one that should leave with -H")
    warn_of_log_loss(parsed.host, is_final=True, is_unforced=not parsed.get_bool("force"))
    if parsed.get_bool("force"):
        snapshot_password.show_before_leaving(parsed.host)
    query = {"force": "1"} if parsed.get_bool("force") else None
    try:
        print_warnings(client.call("POST", "/swarm/leave", query=query))
    except KeyboardInterrupt:
        return report_interrupted("leave the cluster")
    echo("Node left the swarm.")
    return 0


def update(parsed: ParsedArgs) -> int:
    """Update the cluster spec. Without flags, print the help."""
    command = GROUP.find("update")
    if command is None:
        raise AssertionError("the swarm command group has no update command")
    if not parsed.given:
        echo(command_help(command, parsed.path))
        return 0
    client = Client(parsed.host)
    acme_settings = acme.read_settings(parsed)
    underlay.apply(client, parsed)  # first, because it is the most likely to be refused
    if parsed.has("pause-repairs"):
        client.call("POST", "/swarmpy/v1/repair-pause", {"Duration": parsed.values["pause-repairs"]})
    if acme_settings:
        client.call("POST", acme.PATH, acme_settings)
    pools = parsed.get_list("default-addr-pool-add")
    if pools:
        client.call("POST", "/swarmpy/v1/address-pools", {"Add": pools})
    if parsed.given <= {
        "default-addr-pool-add",
        "pause-repairs",
        *acme.FLAG_NAMES,
        *listener.FLAG_NAMES,
        *underlay.FLAG_NAMES,
    }:
        listener.apply(client, parsed)
        echo("Swarm updated.")
        return 0

    def edit(spec: dict[str, Any]) -> None:
        apply_fields(spec, command.flags, parsed)
        apply_settings(spec, parsed)
        apply_route_settings(spec, parsed)
        if parsed.has("release-history-limit"):
            ensure_section(spec, "Labels")[releases.LABEL] = str(parsed.values["release-history-limit"])

    enabled = parsed.get_bool("autolock") and not has_autolock(client)
    update_cluster(client, edit)
    unlock_key = client.get("/swarm/unlockkey")["UnlockKey"] if enabled else ""
    try:
        listener.apply(client, parsed)  # last, because it may end this client's access
        echo("Swarm updated.")
    finally:
        if enabled:
            echo("\n" + unlock_instructions(unlock_key))
    return 0
