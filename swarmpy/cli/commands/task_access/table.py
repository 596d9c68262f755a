"""Command definitions for `swarmpy exec`, `cp` and `port-forward`."""

from swarmpy.cli.parser.definitions import Command, CommandGroup, Flag
from swarmpy.cli.parser.values import ADDRESSES, BOOL, ENV_VARS, STRING

GROUP = CommandGroup(
    "",
    "",
    (
        Command(
            "exec",
            "Run a command in a task on any node",
            "swarmpy.cli.commands.task_access.execute:run",
            args="SERVICE[.SLOT|.NODE]|TASK COMMAND [ARG...]",
            count=(2, -1),
            completes="service",
            options_first=True,
            flags=(
                Flag("env", ENV_VARS, "Set environment variables", short="e"),
                Flag("interactive", BOOL, "Pass stdin to the command", short="i"),
                Flag("tty", BOOL, "Allocate a pseudo-terminal", short="t"),
                Flag("user", STRING, "User to run as: NAME|UID[:GROUP|GID]", short="u"),
                Flag("workdir", STRING, "Working directory inside the container", short="w"),
            ),
            examples={
                "Open a shell in the second replica of web": "swarmpy exec -it web.2 sh",
                "Dump a database to this machine": "swarmpy exec -u postgres db pg_dump shop > shop.sql",
            },
        ),
        Command(
            "cp",
            "Copy files between a task on any node and this machine",
            "swarmpy.cli.commands.task_access.copy:run",
            args="[SERVICE[.SLOT]:]SRC|- [SERVICE[.SLOT]:]DEST|-",
            count=(2, 2),
            flags=(
                Flag(
                    "archive",
                    BOOL,
                    "From a task, keep the files' owners; to a task, give the files to its user",
                    short="a",
                ),
                Flag("at", STRING, "Read from a snapshot: its ID, a timestamp, 23:02 or an age such as 36h"),
                Flag("chown", STRING, "To a task, give the files to USER[:GROUP], by name or number"),
                Flag("follow-link", BOOL, "If SRC is a symbolic link, copy its target", short="L"),
                Flag("quiet", BOOL, "Suppress progress output", short="q"),
            ),
            examples={
                "Copy a directory from the second replica of web": "swarmpy cp web.2:/var/log/nginx ./logs",
                "Get a file back as it was yesterday": "swarmpy cp --at 24h web:/data/logo.png .",
            },
        ),
        Command(
            "port-forward",
            "Forward local TCP ports to a task on any node",
            "swarmpy.cli.commands.task_access.port_forward:run",
            args="SERVICE[.SLOT]|TASK [LOCAL:]REMOTE...",
            count=(2, -1),
            completes="service",
            flags=(Flag("address", ADDRESSES, "Local IP address to listen on", default="127.0.0.1"),),
            examples={
                "Reach port 5432 of db at 127.0.0.1:15432": "swarmpy port-forward db 15432:5432",
            },
        ),
    ),
)
