"""Registry of top-level commands and command groups.

Maps each name to the module that defines it, so that an invocation imports only the module it needs.
"""

from importlib import import_module

from swarmpy.cli.parser.definitions import Command, CommandGroup, Flag
from swarmpy.cli.parser.values import BOOL, STRING

GROUPS = {
    "address": (
        "Keep a floating IP or DNS name pointing to live nodes",
        "swarmpy.features.addresses.cli.table",
    ),
    "config": ("Manage configs", "swarmpy.cli.commands.secrets_configs.table:CONFIG"),
    "context": ("Remember clusters and switch between them", "swarmpy.cli.commands.contexts.table"),
    "grant": (
        "Manage what a stack's deployers may use, such as ports",
        "swarmpy.features.users.cli.grants_table",
    ),
    "image": ("Distribute images without a registry", "swarmpy.features.images.cli.table"),
    "network": ("Manage networks", "swarmpy.cli.commands.network.table"),
    "net": ("Troubleshoot overlay networks", "swarmpy.cli.commands.network.doctor_table"),
    "node": ("Manage nodes", "swarmpy.cli.commands.node.table"),
    "notify": (
        "Send the cluster's problems to chat, mail or webhooks",
        "swarmpy.features.notifications.cli.table",
    ),
    "route": ("Show the HTTP routes of services", "swarmpy.features.routes.cli.table"),
    "secret": ("Manage secrets", "swarmpy.cli.commands.secrets_configs.table:SECRET"),
    "service": ("Manage services", "swarmpy.cli.commands.service.table"),
    "snapshot": (
        "Back up the cluster and its volumes to a restic repository",
        "swarmpy.features.snapshots.cli.table",
    ),
    "stack": ("Manage stacks from Compose files", "swarmpy.features.stacks.cli.table"),
    "swarm": ("Manage the swarm", "swarmpy.cli.commands.swarm.table"),
    "system": ("Manage the disk space of all nodes", "swarmpy.features.disks.cli.table"),
    "user": ("Manage users and their tokens", "swarmpy.features.users.cli.table"),
    "volume": ("Manage the volumes of all nodes", "swarmpy.cli.commands.volumes.table"),
}
ADDED_COMMANDS: dict[str, tuple[str, ...]] = {
    "net": ("swarmpy.features.wireguard.cli.table",),
    "node": ("swarmpy.features.maintenance.cli.table",),
    "service": ("swarmpy.features.data_rollback.cli.table", "swarmpy.features.stacks.cli.table"),
    "stack": (
        "swarmpy.features.clones.cli.table",
        "swarmpy.features.git.cli.table",
        "swarmpy.features.takeover.cli.table",
    ),
    "system": ("swarmpy.features.history.cli.table",),
    "volume": ("swarmpy.features.replication.cli.table",),
}
"""By group name, the feature modules whose `COMMANDS` are added to that group."""
TOP_LEVEL = {
    "status": ("Show whether all is well, and what to run next if not", "swarmpy.features.status.cli.table"),
    "init": ("Create a cluster with this node as its first manager", "swarmpy.cli.commands.swarm.table"),
    "join": ("Join this node to a cluster", "swarmpy.cli.commands.swarm.table"),
    "join-token": ("Display or rotate join tokens", "swarmpy.cli.commands.swarm.table"),
    "leave": ("Leave the cluster", "swarmpy.cli.commands.swarm.table"),
    "backup": ("Write an encrypted backup of the cluster state", "swarmpy.cli.commands.backup.table"),
    "restore": ("Restore a cluster from a backup", "swarmpy.cli.commands.backup.table"),
    "import": ("Write stack files for the services of a Docker swarm", "swarmpy.cli.commands.migrate.table"),
    "info": ("Display information about this node and its cluster", "swarmpy.cli.commands.system.table"),
    "events": ("Stream the events of the whole cluster", "swarmpy.cli.commands.system.table"),
    "version": ("Show the versions of the client, daemon and nodes", "swarmpy.cli.commands.system.table"),
    "explain": (
        "Explain the state of a service, or show a timeline of events",
        "swarmpy.cli.commands.system.table",
    ),
    "set": ("Store a choice for a service or stack, or list them", "swarmpy.cli.commands.system.table"),
    "stats": ("Display live or past resource usage on all nodes", "swarmpy.cli.commands.system.table"),
    "exec": ("Run a command in a task on any node", "swarmpy.cli.commands.task_access.table"),
    "run": ("Run a one-off command in a new task of a service", "swarmpy.features.oneoff.cli.table"),
    "cp": (
        "Copy files between a task on any node and this machine",
        "swarmpy.cli.commands.task_access.table",
    ),
    "port-forward": (
        "Forward local TCP ports to a task on any node",
        "swarmpy.cli.commands.task_access.table",
    ),
    "dashboard": ("Serve a web UI for the cluster on this machine", "swarmpy.cli.commands.system.table"),
    "doctor": ("Check the health of this host, or of the whole cluster", "swarmpy.cli.commands.system.table"),
    "install": (
        "Install the daemon as a systemd service, or upgrade it",
        "swarmpy.cli.commands.system.table",
    ),
    "uninstall": ("Remove the systemd service; volumes are kept", "swarmpy.cli.commands.system.table"),
    "daemon": ("Run the node daemon", "swarmpy.cli.commands.system.table"),
    "lab": ("Run a test cluster on this host", "swarmpy.cli.commands.system.table"),
    "sim": ("Simulate a cluster and inject faults", "swarmpy.cli.commands.system.table"),
    "ssh-relay": (
        "Connect an ssh session to the daemon (run by -H ssh://)",
        "swarmpy.cli.commands.system.table",
    ),
    "completion": ("Print a shell completion script", "swarmpy.cli.commands.system.table"),
}

EVERYDAY = {
    "status [NAME]": "Check the cluster, a stack or a service",
    "stack deploy": "Deploy a Compose project",
    "stack logs": "Show the logs of its services",
    "stack history": "List its releases",
    "stack rollback": "Return to an earlier release, with or without data",
    "stack follow": "Deploy each push to a git branch",
    "service restart": "Restart a service",
    "exec": "Run a command in a running task",
    "run": "Run a one-off command in a new task",
    "snapshot restore": "Get a volume's earlier data back",
    "init": "Create a cluster on this machine",
    "node add": "Add a machine over ssh",
}
"""The commands that `swarmpy --help` shows first, with their summaries. It lists the others only by name."""
SECTIONS = {
    "Start here": ("status",),
    "Deploy": ("stack", "service", "route", "secret", "config", "volume", "network", "image", "run", "set"),
    "Observe and debug": (
        "dashboard",
        "explain",
        "stats",
        "events",
        "exec",
        "cp",
        "port-forward",
        "doctor",
        "net",
    ),
    "Form a cluster": ("init", "join", "join-token", "leave"),
    "Manage the cluster": ("node", "swarm", "info", "address", "notify", "system"),
    "Back up and migrate": ("snapshot", "backup", "restore", "import"),
    "Control access": ("context", "user", "grant"),
    "Set up this machine": ("install", "uninstall", "daemon", "completion", "version", "ssh-relay"),
    "Try and test": ("lab", "sim"),
}
"""The headings of `swarmpy --help` and of the reference page, with everyday commands first."""

GLOBAL_FLAGS = (
    Flag("context", STRING, "Context to use (default: SWARMPY_CONTEXT or the current one)", short="c"),
    Flag(
        "host",
        STRING,
        "Daemon to connect to: unix://PATH, ssh://[USER@]HOST[:PORT][/PATH] or tcp://HOST[:PORT][,HOST...] "
        "(default: SWARMPY_HOST, the context or unix:///run/swarmpy/swarmpy.sock)",
        short="H",
    ),
    Flag("version", BOOL, "Print the version and quit", short="v"),
)


def summary(name: str) -> str:
    """Return the one-line help of a top-level command or group, without importing it."""
    return (TOP_LEVEL.get(name) or GROUPS[name])[0]


def load_group(command_name: str, wanted: str = "") -> CommandGroup:
    """Import and return a command group.

    If the group's own table has the command `wanted`, the commands that features add are left out, so that
    their modules need not be imported.
    """
    module, _, name = GROUPS[command_name][1].partition(":")
    table: CommandGroup = getattr(import_module(module), name or "GROUP")
    if table.find(wanted):
        return table
    added = (one for module in ADDED_COMMANDS.get(command_name, ()) for one in import_module(module).COMMANDS)
    return CommandGroup(table.name, table.help, (*table.commands, *added), table.advice)


def load_top_level(command_name: str) -> Command:
    """Import and return a top-level command."""
    module = import_module(TOP_LEVEL[command_name][1])
    command: Command | None = module.GROUP.find(command_name)
    if command is None:
        raise AssertionError(f"{TOP_LEVEL[command_name][1]} has no command {command_name!r}")
    return command


def subcommands_named(name: str) -> list[str]:
    """Return "GROUP NAME" for each group that has the command `name`, the most used groups first."""
    groups = dict.fromkeys(("service", "stack", "node", *GROUPS))
    return [f"{group} {name}" for group in groups if load_group(group).find(name)]
