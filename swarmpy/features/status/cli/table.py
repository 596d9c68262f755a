"""The definition of `swarmpy status`."""

from swarmpy.cli.parser.definitions import Command, CommandGroup, Flag
from swarmpy.cli.parser.values import choice

GROUP = CommandGroup(
    "",
    "",
    (
        Command(
            "status",
            "Show whether all is well, and what to run next if not",
            "swarmpy.features.status.cli.handlers:status",
            args="[STACK|SERVICE]",
            count=(0, 1),
            completes="stack",
            flags=(Flag("format", choice("text", "json"), 'Format output ("text", "json")', short="f"),),
            details="It exits with 1 while a problem lasts, and if it cannot find out. Past events and the "
            "problems of previews are listed, but do not count.",
            examples={
                "Check the nodes and all sites": "swarmpy status",
                "Check one stack or service, and the cluster that it runs on": "swarmpy status shop",
            },
        ),
    ),
)
