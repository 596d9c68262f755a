"""Command definitions for `swarmpy volume`."""

from swarmpy.cli.commands.common_flags import FORMAT
from swarmpy.cli.parser.definitions import Command, CommandGroup, Flag
from swarmpy.cli.parser.values import BOOL, STRING

_ON_NODE = Flag("node", STRING, "Only show volumes on this node")
_WHICH_NODE = Flag("node", STRING, "Node of the volume, if the name exists on several")
_OVERWRITE = Flag("overwrite", BOOL, "Replace data that the volume already has on the target node")
NO_SNAPSHOT = Flag("no-snapshot", BOOL, "Take no snapshot of the data that is replaced or removed")
_QUIET = Flag("quiet", BOOL, "Suppress progress output", short="q")

GROUP = CommandGroup(
    "volume",
    "Manage the volumes of all nodes",
    (
        Command(
            "ls",
            "List volumes with their node, size and users",
            "swarmpy.cli.commands.volumes.handlers:ls",
            aliases=("list",),
            flags=(FORMAT, _ON_NODE, Flag("quiet", BOOL, "Only display volume names", short="q")),
        ),
        Command(
            "inspect",
            "Display detailed information on one or more volumes, on every node that has them",
            "swarmpy.cli.commands.volumes.handlers:inspect",
            args="VOLUME [VOLUME...]",
            count=(1, -1),
            completes="volume",
            flags=(Flag("format", STRING, "Format output: 'json', or a Go template", short="f"), _ON_NODE),
        ),
        Command(
            "rm",
            "Remove one or more volumes that are not in use",
            "swarmpy.cli.commands.volumes.handlers:remove",
            aliases=("remove",),
            args="VOLUME [VOLUME...]",
            count=(1, -1),
            completes="volume",
            flags=(
                Flag(
                    "force",
                    BOOL,
                    "Remove data that exists nowhere else, or forget a volume on a lost node",
                    short="f",
                ),
                NO_SNAPSHOT,
                _WHICH_NODE,
            ),
        ),
        Command(
            "move",
            "Move a volume and its tasks to another node",
            "swarmpy.cli.commands.volumes.transfer:move",
            args="VOLUME",
            count=(1, 1),
            completes="volume",
            flags=(
                Flag("cancel", BOOL, "Cancel the volume's move, instead of starting one"),
                NO_SNAPSHOT,
                _WHICH_NODE,
                _OVERWRITE,
                _QUIET,
                Flag("to", STRING, "Target node (required)"),
            ),
            examples={
                "Move a volume, and the tasks that use it, to the node w2": (
                    "swarmpy volume move shop_data --to w2"
                ),
            },
        ),
        Command(
            "use",
            "Make one node's copy of a volume the one that its tasks use",
            "swarmpy.cli.commands.volumes.handlers:use",
            args="VOLUME",
            count=(1, 1),
            completes="volume",
            flags=(Flag("node", STRING, "Node that has the copy (required)"),),
            details="The tasks restart on that copy, and lose whatever was written only to another one: "
            "nothing is merged. A copy that differs stays on its node as 'left behind' until you remove it. "
            "Switching between two current copies of a replicated volume loses nothing.",
        ),
        Command(
            "export",
            "Write a volume to stdout, or to a tar archive compressed as its name says",
            "swarmpy.cli.commands.volumes.transfer:export",
            args="VOLUME FILE|-",
            count=(2, 2),
            completes="volume",
            flags=(_WHICH_NODE, _QUIET, Flag("stop", BOOL, "Stop the volume's tasks during the export")),
        ),
        Command(
            "import",
            "Create or replace a volume from a plain or compressed tar archive, or from stdin",
            "swarmpy.cli.commands.volumes.transfer:import_",
            args="VOLUME FILE|-",
            count=(2, 2),
            completes="volume",
            flags=(
                NO_SNAPSHOT,
                Flag(
                    "node", STRING, "Target node (default: the volume's node, or this one for a new volume)"
                ),
                _OVERWRITE,
                _QUIET,
                Flag("stop", BOOL, "Stop the volume's tasks while its content is replaced"),
            ),
        ),
    ),
)
