"""Command definitions for `swarmpy system`."""

from swarmpy.cli.parser.definitions import Command, CommandGroup, Flag
from swarmpy.cli.parser.values import BOOL, choice

GROUP = CommandGroup(
    "system",
    "Manage the disk space of all nodes",
    (
        Command(
            "df",
            "Show the disk usage of all nodes, and how much a prune would reclaim",
            "swarmpy.features.disks.cli.handlers:df",
            flags=(Flag("format", choice("table", "json"), 'Format output ("table", "json")'),),
        ),
        Command(
            "prune",
            "Remove swarmpy's unused images and build cache from all nodes",
            "swarmpy.features.disks.cli.handlers:prune",
            flags=(
                Flag("dry-run", BOOL, "Show what would be removed, without removing it"),
                Flag("force", BOOL, "Accepted as in Docker; this command never prompts", short="f"),
            ),
        ),
    ),
    advice={"info": "Use 'swarmpy info'.", "events": "Use 'swarmpy events'."},
)
