"""The command that joins the group `swarmpy service`."""

from swarmpy.cli.parser.definitions import Command, Flag
from swarmpy.cli.parser.values import BOOL

COMMANDS = (
    Command(
        "restore",
        "Return to the image and the data from before the last new image",
        "swarmpy.features.data_rollback.cli.handlers:restore",
        args="SERVICE",
        count=(1, 1),
        completes="service",
        flags=(
            Flag("no-snapshot", BOOL, "Do not keep the present data in a snapshot"),
            Flag("quiet", BOOL, "Suppress progress output", short="q"),
        ),
        examples={"Undo a migration, and set later writes aside": "swarmpy service restore shop_web"},
    ),
)
