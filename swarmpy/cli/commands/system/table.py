"""Command definitions for the top-level commands that belong to no group."""

from swarmpy.cli.commands.common_flags import FILTERS
from swarmpy.cli.parser.definitions import Command, CommandGroup, Flag
from swarmpy.cli.parser.values import BOOL, DURATION, LIST, STRING, UINT, choice

_DRY_RUN = Flag("dry-run", BOOL, "Print the changes without making them")
_UNTIL = Flag("until", STRING, "With --since, end at this time instead of now")

GROUP = CommandGroup(
    "",
    "",
    (
        Command(
            "info",
            "Display information about this node and its cluster",
            "swarmpy.cli.commands.system.info:info",
            flags=(Flag("format", STRING, "Format output: 'json', or a Go template", short="f"),),
        ),
        Command(
            "events",
            "Stream the events of the whole cluster",
            "swarmpy.cli.commands.system.events:events",
            flags=(
                FILTERS,
                Flag("format", STRING, "Format output: 'json', or a Go template"),
                Flag("since", STRING, 'Also show past events since a timestamp or a duration ago ("42m")'),
                Flag("until", STRING, 'Stop at a timestamp or a duration ago ("0s" is now)'),
            ),
            examples={
                "List the task failures of the last hour, and exit": (
                    "swarmpy events --since 1h --until 0s --filter event=fail"
                ),
            },
        ),
        Command(
            "version",
            "Show the versions of the client, daemon and nodes",
            "swarmpy.cli.commands.system.version:version",
            flags=(Flag("format", STRING, "Format output: 'json', or a Go template", short="f"),),
        ),
        Command(
            "explain",
            "Explain where a task or service runs, what it waits for, or how a URL is served",
            "swarmpy.features.history.cli.explain:explain",
            args="[TASK|SERVICE|STACK|NODE|URL]",
            count=(0, 1),
            completes="service",
            flags=(
                Flag("format", choice("text", "json"), 'Format output ("text", "json")', short="f"),
                Flag("json", BOOL, "Same as --format json"),
                Flag("since", STRING, "List what has happened since a time (12h, 7d, 02:00 or a timestamp)"),
                _UNTIL,
            ),
            examples={
                "List last night's releases and failures": "swarmpy explain --since 12h",
                "Find the route that serves a URL, and what is wrong with it": (
                    "swarmpy explain https://shop.example.com/api"
                ),
            },
        ),
        Command(
            "set",
            "Store a choice for a service or stack, or list them",
            "swarmpy.cli.commands.system.choices:set_choices",
            args="[NAME [KIND[=VALUE]...]]",
            count=(0, -1),
            completes="service",
            flags=(
                Flag("rm", BOOL, "End the choices; a KIND without a value stands for all of its values"),
                Flag("format", STRING, "Format output: 'table', 'table TEMPLATE', 'json', or a Go template"),
            ),
            examples={"Let a cache start empty on another node": "swarmpy set shop_redis scratch=/data"},
        ),
        Command(
            "stats",
            "Display live or past resource usage on all nodes",
            "swarmpy.features.history.cli.stats:stats",
            args="[SERVICE[.SLOT|.NODE]|TASK...]",
            count=(0, -1),
            completes="service",
            flags=(
                Flag("format", STRING, "Format output: 'table', 'table TEMPLATE', 'json', or a Go template"),
                Flag("no-stream", BOOL, "Print one sample of each task and exit"),
                Flag(
                    "since",
                    STRING,
                    "Show the figures of services, stacks or nodes since a time (12h, 7d, 02:00)",
                ),
                Flag("step", DURATION, "With --since, print a row for each interval of this length"),
                _UNTIL,
            ),
            examples={"Follow a service through the night": "swarmpy stats --since 12h --step 1h shop_web"},
        ),
        Command(
            "dashboard",
            "Serve a web UI for the cluster on this machine",
            "swarmpy.cli.commands.system.dashboard:dashboard",
            flags=(
                Flag("port", UINT, "Port to listen on, on 127.0.0.1 (default: any free port)", short="p"),
                Flag("read-only", BOOL, "Refuse all changes to the cluster"),
            ),
            examples={
                "Look at a remote cluster from this machine": "swarmpy -H ssh://admin@m1 dashboard",
            },
        ),
        Command(
            "doctor",
            "Check the health of this host, or of the whole cluster",
            "swarmpy.cli.commands.system.doctor:doctor",
            args="[NODE...]",
            count=(0, -1),
            completes="node",
            flags=(
                Flag(
                    "cluster",
                    BOOL,
                    "Check the whole cluster, and whether it would survive the loss of a node",
                ),
                Flag("format", choice("text", "json"), 'Format output ("text", "json")', short="f"),
                Flag("without", LIST, "Only check the loss of this node, together with any further NODEs"),
            ),
            examples={
                "Check this host": "swarmpy doctor",
                "Check all nodes, and whether the services would survive the loss of one": (
                    "swarmpy doctor --cluster"
                ),
            },
        ),
        Command(
            "install",
            "Install the daemon as a systemd service, or upgrade it",
            "swarmpy.cli.commands.system.install:install",
            flags=(
                _DRY_RUN,
                Flag("force", BOOL, "Install even though this node or another is too old for a live upgrade"),
            ),
        ),
        Command(
            "uninstall",
            "Remove the systemd service; volumes are kept",
            "swarmpy.cli.commands.system.install:uninstall",
            flags=(_DRY_RUN, Flag("force", BOOL, "Remove it even though the node is part of a cluster")),
        ),
        Command(
            "daemon",
            "Run the node daemon",
            "swarmpy.cli.commands.system.delegate:daemon",
            args="[OPTIONS]",
            count=(0, -1),
            raw=True,
        ),
        Command(
            "lab",
            "Run a test cluster on this host",
            "swarmpy.cli.commands.system.delegate:lab",
            args="COMMAND",
            count=(0, -1),
            raw=True,
            completes=("up", "down", "status", "exec", "env", "kill", "start", "partition", "heal"),
        ),
        Command(
            "sim",
            "Simulate a cluster and inject faults",
            "swarmpy.cli.commands.system.delegate:sim",
            args="[OPTIONS]",
            count=(0, -1),
            raw=True,
        ),
        Command(
            "ssh-relay",
            "Connect an ssh session to the daemon (run by -H ssh://)",
            "swarmpy.cli.ssh.relay:relay",
        ),
        Command(
            "completion",
            "Print a shell completion script",
            "swarmpy.cli.parser.completion:print_script",
            args="bash|zsh|fish",
            count=(1, 1),
            completes=("bash", "zsh", "fish"),
        ),
    ),
)
