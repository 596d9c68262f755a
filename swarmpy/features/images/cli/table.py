"""Command definitions for `swarmpy image`."""

from swarmpy.cli.commands.common_flags import FORMAT
from swarmpy.cli.parser.definitions import Command, CommandGroup, Flag
from swarmpy.cli.parser.values import BOOL, LIST

GROUP = CommandGroup(
    "image",
    "Distribute images without a registry",
    (
        Command(
            "push",
            "Make an image in this manager's Engine available to all nodes",
            "swarmpy.features.images.cli.handlers:push",
            args="IMAGE [IMAGE...]",
            count=(1, -1),
            flags=(
                Flag(
                    "platform",
                    LIST,
                    "Push only these platforms, such as linux/amd64,linux/arm64. The name keeps its others",
                ),
                Flag("quiet", BOOL, "Suppress progress output", short="q"),
            ),
            examples={
                "Let all nodes run an image that was built on this manager": "swarmpy image push shop:2",
            },
        ),
        Command(
            "ls",
            "List pushed images with their copies and users",
            "swarmpy.features.images.cli.handlers:ls",
            aliases=("list",),
            flags=(
                FORMAT,
                Flag("no-trunc", BOOL, "Do not truncate output"),
                Flag("quiet", BOOL, "Only display IDs", short="q"),
            ),
        ),
        Command(
            "prune",
            "Remove the pushed images that no task, service or release needs, on all nodes",
            "swarmpy.features.images.cli.handlers:prune",
            flags=(Flag("dry-run", BOOL, "Show what would be removed, without removing it"),),
        ),
        Command(
            "untag",
            "Make the name of a pushed image refer to its registry again",
            "swarmpy.features.images.cli.handlers:untag",
            args="IMAGE [IMAGE...]",
            count=(1, -1),
        ),
    ),
    advice=dict.fromkeys(
        ("rm", "remove", "rmi", "delete"),
        "Use 'swarmpy image untag IMAGE' to remove a name, and 'swarmpy image prune' to remove all "
        "unused images.",
    ),
)
