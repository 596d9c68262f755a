"""The command that joins the group `swarmpy volume`."""

from swarmpy.cli.parser.definitions import Command, Flag
from swarmpy.cli.parser.values import BOOL, STRING

COMMANDS = (
    Command(
        "replicate",
        "Keep a volume on two nodes, so that its tasks survive the loss of one",
        "swarmpy.features.replication.cli.handlers:replicate",
        args="VOLUME",
        count=(1, 1),
        completes="volume",
        flags=(
            Flag("off", BOOL, "Make it a plain volume again, on the node that serves it"),
            Flag("quiet", BOOL, "Suppress progress output", short="q"),
            Flag(
                "size", STRING, "Space to reserve on each node, such as 10G. A larger size grows the volume"
            ),
        ),
        examples={"Replicate a database's volume": "swarmpy volume replicate shop_data --size 10G"},
    ),
)
