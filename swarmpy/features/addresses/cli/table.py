"""Command definitions for `swarmpy address`."""

from swarmpy.cli.commands.common_flags import FORMAT
from swarmpy.cli.parser.definitions import Command, CommandGroup, Flag
from swarmpy.cli.parser.values import BOOL, LIST, UINT

_HANDLERS = "swarmpy.features.addresses.cli.handlers"
_DETACH = Flag("detach", BOOL, "Exit without waiting for the address to lead to a node", short="d")

GROUP = CommandGroup(
    "address",
    "Keep a floating IP or DNS name pointing to live nodes",
    (
        Command(
            "add",
            "Add a floating IP address, or a DNS name",
            f"{_HANDLERS}:add",
            args="ADDRESS",
            count=(1, 1),
            flags=(
                Flag("constraint", LIST, "Use only the nodes that satisfy a placement constraint"),
                _DETACH,
                Flag("dns", BOOL, "ADDRESS is a DNS name: keep its records on nodes that serve"),
                Flag("ttl", UINT, "With --dns, the TTL of the records in seconds", default="60"),
            ),
            examples={
                "Share a free address of the nodes' network": "swarmpy address add 192.0.2.100",
                "Keep the records of a name on live nodes": "swarmpy address add --dns edge.example.com",
            },
        ),
        Command(
            "ls",
            "List addresses and the nodes that they lead to",
            f"{_HANDLERS}:ls",
            aliases=("list",),
            flags=(FORMAT, Flag("quiet", BOOL, "Only display IDs", short="q")),
        ),
        Command(
            "resume",
            "Let a restored cluster claim its addresses",
            f"{_HANDLERS}:resume",
            args="ADDRESS [ADDRESS...]",
            count=(1, -1),
            flags=(_DETACH,),
        ),
        Command(
            "rm",
            "Remove addresses",
            f"{_HANDLERS}:rm",
            aliases=("remove",),
            args="ADDRESS [ADDRESS...]",
            count=(1, -1),
        ),
    ),
)
