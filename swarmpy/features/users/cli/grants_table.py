"""Command definitions for `swarmpy grant`."""

from swarmpy.cli.commands.common_flags import FORMAT
from swarmpy.cli.parser.definitions import Command, CommandGroup

_HANDLERS = "swarmpy.features.users.cli.grants:"
_ARGS = "STACK GRANT [GRANT...]"

GROUP = CommandGroup(
    "grant",
    "Manage what a stack's deployers may use, such as ports",
    (
        Command(
            "add",
            "Give a stack grants, such as host=shop.example.com or port=8080",
            _HANDLERS + "add",
            args=_ARGS,
            count=(2, -1),
        ),
        Command(
            "ls",
            "List the grants of one stack or of all",
            _HANDLERS + "ls",
            aliases=("list",),
            args="[STACK]",
            count=(0, 1),
            flags=(FORMAT,),
        ),
        Command(
            "rm",
            "Withdraw grants from a stack; its services are not changed",
            _HANDLERS + "remove",
            aliases=("remove",),
            args=_ARGS,
            count=(2, -1),
        ),
    ),
)
