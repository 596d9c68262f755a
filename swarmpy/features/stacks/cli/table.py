"""Command definitions for `swarmpy stack`."""

from swarmpy.cli.commands.common_flags import DETACH, FILTERS, FORMAT, PS_FLAGS, QUIET, QUIET_IDS
from swarmpy.cli.commands.service.table import LOGS_FLAGS
from swarmpy.cli.commands.volumes.table import NO_SNAPSHOT
from swarmpy.cli.parser.definitions import Command, CommandGroup, Flag
from swarmpy.cli.parser.values import BOOL, LIST, STRING, STRINGS, UINT, choice

_FILE_FLAGS = (
    Flag(
        "compose-file",
        STRINGS,
        'Path to a Compose file, or "-" for standard input (default: compose.yaml or docker-compose.yml)',
        short="c",
    ),
    Flag("env-file", LIST, "Read variables for interpolation from this file instead of .env"),
    Flag("profile", LIST, "Enable the services of a profile"),
)
TAKE_OVER = Flag("take-over", BOOL, "Replace the running Compose project of this name, and keep its data")
_MESSAGE = Flag("message", STRING, "Describe the release in the stack's history", short="m")
_REVEAL = Flag("reveal", BOOL, "Show the old and new values, which may be passwords")
_ROLLBACK_FLAGS = (
    Flag("at", STRING, "With --data, return to a snapshot's ID, a timestamp, 23:02 or an age such as 36h"),
    Flag("data", BOOL, "Also return the volumes, or those named, to their data of that release"),
    Flag("detach", BOOL, "Exit immediately instead of waiting for the services to converge", short="d"),
    _MESSAGE,
    NO_SNAPSHOT,
    Flag("plan", BOOL, "Show what would change and restart, without applying it"),
    Flag("quiet", BOOL, "Suppress progress output", short="q"),
    _REVEAL,
    Flag("run-jobs", BOOL, "Also restore the jobs that have changed, which runs them again"),
    Flag("to", UINT, "Number of the release (default: the last successful one that differs)"),
)
_DEPLOY_FLAGS = (
    *_FILE_FLAGS,
    Flag("all-warnings", BOOL, "Also print the warnings that the last deployment has printed"),
    Flag(
        "allow-unset", LIST, "Deploy without a variable that a running service has, or a new one's password"
    ),
    Flag("atomic", BOOL, "Return the whole stack to its last successful release if any service fails"),
    _MESSAGE,
    Flag(
        "build", BOOL, "Build the images of the `build` sections on the manager, and push them to the cluster"
    ),
    Flag("detach", BOOL, "Exit immediately instead of waiting for the services to converge", short="d"),
    Flag("label-routes", BOOL, "From now on, make routes of the labels for Traefik and other proxies"),
    Flag("plan", BOOL, "Show what would change and restart, without applying it"),
    Flag("prune", BOOL, "Remove the services, secrets and configs that are no longer in the file"),
    Flag("quiet", BOOL, "Suppress progress output", short="q"),
    Flag("recreate", BOOL, "Remove and create again the networks and services that cannot be updated"),
    Flag(
        "resolve-image",
        choice("always", "changed", "never"),
        'Query the registry to resolve image digest and supported platforms ("always", "changed", "never")',
        default="always",
    ),
    Flag("read-as-compose", BOOL, "From now on, read all of the files as Compose does"),
    _REVEAL,
    Flag("route", LIST, "Store a route as SERVICE=ROUTE; it replaces the service's own in every release"),
    Flag("route-rm", LIST, "Remove the route with this HOST[/PATH], and its settings"),
    TAKE_OVER,
    Flag("with-registry-auth", BOOL, "Send registry authentication details to the nodes"),
)
_SKIP_INTERPOLATION = Flag("skip-interpolation", BOOL, "Merge the files without substituting variables")
_DETACH = Flag("detach", BOOL, "Do not wait until the stack's tasks have stopped", short="d")


def _control(name: str, summary: str, *flags: Flag) -> Command:
    handler = "swarmpy.features.stacks.cli.canary:control_stack"
    return Command(name, summary, handler, args="STACK", count=(1, 1), flags=flags, completes="stack")


GROUP = CommandGroup(
    "stack",
    "Manage stacks from Compose files",
    (
        _control("abort", "Remove the canaries of a stack, and keep the stable versions", DETACH),
        Command(
            "config",
            "Print the merged Compose files as a stack reads them",
            "swarmpy.features.stacks.cli.deploy:config",
            args="[STACK]",
            count=(0, 1),
            completes="stack",
            flags=(*_FILE_FLAGS, _SKIP_INTERPOLATION),
        ),
        Command(
            "deploy",
            "Deploy a new stack or update an existing one",
            "swarmpy.features.stacks.cli.deploy:deploy",
            aliases=("up",),
            args="STACK",
            count=(1, 1),
            flags=_DEPLOY_FLAGS,
            completes="stack",
            examples={
                "Deploy compose.yaml from this directory as the stack shop": "swarmpy stack deploy shop",
                "Show what another file would change, without applying it": (
                    "swarmpy stack deploy --plan -c production.yaml shop"
                ),
            },
        ),
        Command(
            "diff",
            "Show what a release changed, or how two releases differ",
            "swarmpy.features.stacks.cli.releases:diff",
            args="STACK [RELEASE [RELEASE]]",
            count=(1, 3),
            flags=(_REVEAL,),
            completes="stack",
        ),
        Command(
            "history",
            "List the releases of a stack",
            "swarmpy.features.stacks.cli.releases:history",
            args="STACK",
            count=(1, 1),
            flags=(FORMAT, Flag("no-trunc", BOOL, "Do not truncate output")),
            completes="stack",
        ),
        Command(
            "logs",
            "Fetch the merged logs of a stack's services",
            "swarmpy.features.stacks.cli.logs:logs",
            args="STACK [SERVICE...]",
            count=(1, -1),
            flags=(
                *LOGS_FLAGS,
                Flag("release", UINT, "Show the last lines of the tasks that made this release fail"),
            ),
            completes="stack",
            examples={
                "Follow two services of the stack shop": "swarmpy stack logs -f shop web db",
            },
        ),
        Command(
            "ls", "List stacks", "swarmpy.features.stacks.cli.handlers:ls", aliases=("list",), flags=(FORMAT,)
        ),
        _control("promote", "Roll the canaries of a stack out to all replicas", DETACH, QUIET),
        Command(
            "ps",
            "List the tasks of a stack",
            "swarmpy.features.stacks.cli.handlers:ps",
            args="STACK",
            count=(1, 1),
            flags=PS_FLAGS,
            completes="stack",
        ),
        Command(
            "restart",
            "Restart a stack's services in dependency order, without running its jobs",
            "swarmpy.features.stacks.cli.restart:restart",
            args="STACK",
            count=(1, 1),
            flags=(QUIET,),
            completes="stack",
        ),
        Command(
            "rm",
            "Remove one or more stacks; volumes are kept",
            "swarmpy.features.stacks.cli.handlers:remove",
            aliases=("remove", "down"),
            args="STACK [STACK...]",
            count=(1, -1),
            flags=(_DETACH,),
            completes="stack",
        ),
        Command(
            "rollback",
            "Return a stack to an earlier release",
            "swarmpy.features.stacks.cli.releases:rollback",
            args="STACK [VOLUME...]",
            count=(1, -1),
            flags=_ROLLBACK_FLAGS,
            completes="stack",
            examples={
                "Return to the last successful release that differs from the current one": (
                    "swarmpy stack rollback shop"
                ),
                "Show what a return to the data and the code of 23:02 would change": (
                    "swarmpy stack rollback --data --plan --at 23:02 shop"
                ),
            },
        ),
        Command(
            "settings",
            "List what was set on a stack by flags and by hand, and how to end each setting",
            "swarmpy.features.stacks.cli.handlers:settings",
            args="STACK",
            count=(1, 1),
            flags=(FORMAT,),
            completes="stack",
        ),
        Command(
            "services",
            "List the services of a stack",
            "swarmpy.features.stacks.cli.handlers:services",
            args="STACK",
            count=(1, 1),
            flags=(FILTERS, FORMAT, QUIET_IDS),
            completes="stack",
        ),
    ),
)

COMMANDS = (
    Command(
        "confirm-password",
        "Confirm that a database itself has been given its changed password",
        "swarmpy.features.stacks.cli.passwords:confirm",
        args="SERVICE",
        count=(1, 1),
        completes="service",
        examples={"End the risk after ALTER USER": "swarmpy service confirm-password shop_db"},
    ),
)
"""These join the group `swarmpy service`."""
