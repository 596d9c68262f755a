"""The command that joins `swarmpy stack`."""

from swarmpy.cli.commands.backup.table import AT
from swarmpy.cli.commands.common_flags import QUIET
from swarmpy.cli.parser.definitions import Command, Flag
from swarmpy.cli.parser.values import BOOL, LIST

COMMANDS = (
    Command(
        "clone",
        "Copy a stack with its data into a new one, which reaches nothing outside itself",
        "swarmpy.features.clones.cli.handlers:clone",
        args="SOURCE TARGET",
        count=(2, 2),
        flags=(
            AT,
            Flag("detach", BOOL, "Exit once the copy has begun", short="d"),
            Flag("no-isolation", BOOL, "Let a new or existing clone reach the internet, for good"),
            Flag("overwrite", BOOL, "Give an existing clone the data again; it keeps its code and settings"),
            QUIET,
            Flag("route", LIST, "Serve the clone at [SERVICE=]ROUTE, behind a generated password"),
        ),
        completes="stack",
        examples={
            "Make a staging copy": "swarmpy stack clone --route staging.example.com shop staging",
            "Give it the data of 23:02": "swarmpy stack clone --overwrite --at 23:02 shop staging",
        },
    ),
)
