"""The command that joins the group `swarmpy stack`."""

from swarmpy.cli.parser.definitions import Command, Flag
from swarmpy.cli.parser.values import BOOL

COMMANDS = (
    Command(
        "hand-back",
        "Remove a stack, and start the Compose containers that it took over",
        "swarmpy.features.takeover.cli.handlers:hand_back",
        args="STACK",
        count=(1, 1),
        completes="stack",
        flags=(Flag("data", BOOL, "Also return the data to when the containers were stopped"),),
    ),
)
