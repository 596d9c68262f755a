"""Command definitions for `swarmpy route`."""

from swarmpy.cli.commands.common_flags import FORMAT
from swarmpy.cli.commands.service.table import LOGS_FLAGS
from swarmpy.cli.parser.definitions import Command, CommandGroup, Flag, FlagType
from swarmpy.cli.parser.values import STRING, parse_positive_duration

GROUP = CommandGroup(
    "route",
    "Show the HTTP routes of services",
    (
        Command(
            "ls",
            "List routes with their service, tasks and certificate",
            "swarmpy.features.routes.cli.handlers:ls",
            aliases=("list",),
            flags=(FORMAT,),
        ),
        Command(
            "logs",
            "Fetch the access log of routes from all nodes",
            "swarmpy.features.routes.cli.logs:logs",
            args="[SERVICE|URL...]",
            count=(0, -1),
            completes="service",
            flags=(
                *(flag for flag in LOGS_FLAGS if flag.name in ("follow", "grep", "since", "tail", "until")),
                Flag(
                    "min-duration",
                    FlagType("duration", parse_positive_duration),
                    "Show only requests that took at least this long (e.g. 500ms)",
                ),
                Flag("format", STRING, "Format output: 'json', or a Go template"),
            ),
            examples={
                "Follow the requests to a service as they arrive on any node": "swarmpy route logs -f web",
                "Find slow requests, and who sent them": "swarmpy route logs --min-duration 2s web",
            },
        ),
    ),
)
