"""The command that the history adds to `swarmpy system`."""

from swarmpy.cli.parser.definitions import Command, Flag
from swarmpy.cli.parser.values import BOOL

COMMANDS = (
    Command(
        "purge-logs",
        "Delete the kept logs of a stack or service from all nodes",
        "swarmpy.features.history.cli.purge:purge",
        args="[STACK|SERVICE]",
        count=(0, 1),
        completes="service",
        flags=(Flag("all", BOOL, "Delete the kept logs of all services and routes"),),
        examples={"Delete what a service has logged so far": "swarmpy system purge-logs shop_web"},
    ),
)
