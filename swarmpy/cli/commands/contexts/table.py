"""Command definitions for `swarmpy context`."""

from swarmpy.cli.commands.common_flags import FORMAT
from swarmpy.cli.parser.definitions import Command, CommandGroup, Flag
from swarmpy.cli.parser.values import BOOL, STRING

_HANDLERS = "swarmpy.cli.commands.contexts.handlers"

GROUP = CommandGroup(
    "context",
    "Remember clusters and switch between them",
    (
        Command(
            "create",
            "Remember a daemon's address, and for tcp:// a token",
            f"{_HANDLERS}:create",
            args="NAME ADDRESS",
            count=(2, 2),
            flags=(
                Flag("force", BOOL, "Replace a context of that name", short="f"),
                Flag(
                    "token-file",
                    STRING,
                    'Read the token from a file, or from stdin with "-" (default: SWARMPY_TOKEN)',
                ),
            ),
            examples={
                "Remember a cluster, for 'swarmpy context use prod'": (
                    "swarmpy context create prod ssh://admin@m1.example.com"
                ),
            },
        ),
        Command(
            "ls",
            "List contexts",
            f"{_HANDLERS}:ls",
            aliases=("list",),
            flags=(FORMAT, Flag("quiet", BOOL, "Only display names", short="q")),
        ),
        Command(
            "rm",
            "Forget one or more contexts",
            f"{_HANDLERS}:rm",
            args="NAME [NAME...]",
            count=(1, -1),
            aliases=("remove",),
            flags=(Flag("force", BOOL, "Remove the current context too, and use the default", short="f"),),
        ),
        Command(
            "use",
            'Make a context the current one; "default" is this machine\'s daemon',
            f"{_HANDLERS}:use",
            args="NAME",
            count=(1, 1),
        ),
    ),
)
