"""Command definitions for `swarmpy route`."""

from __future__ import annotations

from swarmpy.cli.commands.common_flags import FORMAT
from swarmpy.cli.parser.definitions import Command, CommandGroup

GROUP = CommandGroup(
    "route",
    "Show the HTTP routes of services",
    (
        Command(
            "ls",
            "List routes with their service, tasks and certificate",
            "swarmpy.cli.commands.routes.handlers:ls",
            aliases=("list",),
            flags=(FORMAT,),
        ),
    ),
)
