"""Command definition for `swarmpy run`."""

from swarmpy.cli.parser.definitions import Command, CommandGroup, Flag
from swarmpy.cli.parser.values import BOOL, COMMAND, ENV_VARS, LIST, STRING, STRINGS

GROUP = CommandGroup(
    "",
    "",
    (
        Command(
            "run",
            "Run a one-off command in a new task of a service",
            "swarmpy.features.oneoff.cli.handlers:run",
            args="SERVICE[.SLOT|.NODE] [COMMAND] [ARG...]",
            count=(1, -1),
            completes="service",
            options_first=True,
            flags=(
                Flag(
                    "compose-file",
                    STRINGS,
                    "The stack's Compose file, for a service that is not deployed",
                    short="c",
                ),
                Flag(
                    "detach",
                    BOOL,
                    "Run in the background",
                    short="d",
                    unsupported="the command ends with its client: use a job for unattended work",
                ),
                Flag("entrypoint", COMMAND, 'Replace the entrypoint, or remove it with ""'),
                Flag("env", ENV_VARS, "Set environment variables", short="e"),
                Flag("compose-env-file", LIST, "Interpolate the Compose file with this file instead of .env"),
                Flag("hold", BOOL, "Stop the tasks on its single-writer volumes until the command ends"),
                Flag("interactive", BOOL, "Pass stdin to the command", short="i", default="true"),
                Flag("no-deps", BOOL, "Neither deploy nor wait for the services that it depends on"),
                Flag("no-tty", BOOL, "Allocate no pseudo-terminal", short="T"),
                Flag("no-volumes", BOOL, "Leave out the service's volumes"),
                Flag("rm", BOOL, "Accepted as in Docker; the task is always removed"),
                Flag("tty", BOOL, "Allocate a pseudo-terminal, as when stdin and stdout are one", short="t"),
                Flag("user", STRING, "User to run as: NAME|UID[:GROUP|GID]", short="u"),
                Flag("workdir", STRING, "Working directory inside the container", short="w"),
            ),
            examples={
                "Open a console that outlasts deployments": "swarmpy run shop_web bin/rails console",
                "Repair the data of a service that crashes": "swarmpy run --hold --entrypoint sh shop_db",
            },
        ),
    ),
)
