"""Command definitions for `swarmpy net`, which has no Docker equivalent."""

from swarmpy.cli.parser.definitions import Command, CommandGroup, Flag
from swarmpy.cli.parser.values import choice

GROUP = CommandGroup(
    "net",
    "Troubleshoot overlay networks",
    (
        Command(
            "doctor",
            "Diagnose overlay network problems on all nodes",
            "swarmpy.cli.commands.network.doctor:doctor",
            args="[NETWORK]",
            count=(0, 1),
            flags=(Flag("format", choice("text", "json"), 'Format output ("text", "json")', short="f"),),
        ),
    ),
)
