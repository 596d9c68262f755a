"""The table of `swarmpy net`: what Docker has no word for."""

from __future__ import annotations

from swarmpy.cli.parser.definitions import Command, CommandGroup, Flag
from swarmpy.cli.parser.values import choice

GROUP = CommandGroup(
    "net",
    "Look after the cluster's network",
    (
        Command(
            "doctor",
            "Have all nodes look at their networks and say what is wrong",
            "swarmpy.cli.commands.network.doctor:doctor",
            args="[NETWORK]",
            count=(0, 1),
            flags=(Flag("format", choice("text", "json"), 'Format output ("text", "json")', short="f"),),
        ),
    ),
)
