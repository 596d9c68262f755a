"""The map of the command line: every word after `swarmpy`, and where its table is.

Only this file is loaded to find out which noun's file to load. What does not belong here: flags (a file per
noun), parsing (`flags`), running (`main`).
"""

from __future__ import annotations

from importlib import import_module

from swarmpy.cli.parser.definitions import Command, CommandError, CommandGroup, Flag
from swarmpy.cli.parser.values import BOOL, STRING

GROUPS = {
    "config": ("Manage configs", "swarmpy.cli.commands.secrets_configs.table:CONFIG"),
    "network": ("Manage networks", "swarmpy.cli.commands.network.table"),
    "net": ("Look after the cluster's network", "swarmpy.cli.commands.network.doctor_table"),
    "node": ("Manage the cluster's nodes", "swarmpy.cli.commands.node.table"),
    "secret": ("Manage secrets", "swarmpy.cli.commands.secrets_configs.table:SECRET"),
    "service": ("Manage services", "swarmpy.cli.commands.service.table"),
    "stack": ("Manage stacks from Compose files", "swarmpy.cli.commands.stack.table"),
    "swarm": ("Manage the cluster (Docker's words)", "swarmpy.cli.commands.swarm.table"),
}
TOP_LEVEL = {
    "init": ("Make a new cluster with this machine as its first manager", "swarmpy.cli.commands.swarm.table"),
    "join": ("Join this machine to a cluster", "swarmpy.cli.commands.swarm.table"),
    "join-token": ("Show or rotate the tokens that let machines join", "swarmpy.cli.commands.swarm.table"),
    "leave": ("Leave the cluster", "swarmpy.cli.commands.swarm.table"),
    "info": ("Show what this node is and what it sees of its cluster", "swarmpy.cli.commands.system.table"),
    "explain": (
        "Say why a task or service runs where it does, or does not",
        "swarmpy.cli.commands.system.table",
    ),
    "doctor": ("Check that this machine and its node are healthy", "swarmpy.cli.commands.system.table"),
    "install": (
        "Install the daemon as a systemd service, or upgrade it",
        "swarmpy.cli.commands.system.table",
    ),
    "uninstall": ("Remove the systemd service; volumes are kept", "swarmpy.cli.commands.system.table"),
    "daemon": ("Run this node's daemon", "swarmpy.cli.commands.system.table"),
    "lab": ("Run a whole cluster on this machine", "swarmpy.cli.commands.system.table"),
    "sim": ("Run the simulator", "swarmpy.cli.commands.system.table"),
    "completion": ("Print a shell's completion script", "swarmpy.cli.commands.system.table"),
}
UNSUPPORTED_GROUPS = {
    "volume": "cluster volumes",
}
"""Swarm's nouns that this version does not have; each is refused with a sentence."""

GLOBAL_FLAGS = (
    Flag("host", STRING, "The daemon's address (default: SWARMPY_HOST, else unix:///run/swarmpy/swarmpy.sock)",
         short="H"),
    Flag("version", BOOL, "Print the version and quit", short="v"),
)  # fmt: skip
EXIT_UNSUPPORTED = 125


def load_group(command_name: str) -> CommandGroup:
    """The table of a noun."""
    module, _, name = GROUPS[command_name][1].partition(":")
    table: CommandGroup = getattr(import_module(module), name or "GROUP")
    return table


def load_top_level(command_name: str) -> Command:
    """The table of a command without a noun."""
    module = import_module(TOP_LEVEL[command_name][1])
    command: Command | None = module.GROUP.find(command_name)
    if command is None:
        raise AssertionError(f"{TOP_LEVEL[command_name][1]} has no verb {command_name!r}")
    return command


def unsupported_group_error(command_name: str) -> CommandError:
    """The sentence for one of Swarm's nouns that is not there yet."""
    return CommandError(
        f"swarmpy: '{command_name}' is not supported by this version of swarmpy: it has no {UNSUPPORTED_GROUPS[command_name]} yet; "
        "`swarmpy service` runs containers on all nodes without them",
        EXIT_UNSUPPORTED,
    )
