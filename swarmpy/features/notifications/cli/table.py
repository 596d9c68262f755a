"""Command definitions for `swarmpy notify`."""

from swarmpy.cli.commands.common_flags import FORMAT
from swarmpy.cli.parser.definitions import Command, CommandGroup, Flag
from swarmpy.cli.parser.values import BOOL, STRING

_HANDLERS = "swarmpy.features.notifications.cli.handlers"

GROUP = CommandGroup(
    "notify",
    "Send the cluster's problems to chat, mail or webhooks",
    (
        Command(
            "add",
            "Add a receiver, given as an Apprise URL",
            f"{_HANDLERS}:add",
            args="[URL|-]",
            count=(0, 1),
            flags=(
                Flag("name", STRING, "Name of the receiver (default: that of its service)"),
                Flag(
                    "url-file", STRING, "Read the URL from a file, which keeps it out of the shell's history"
                ),
            ),
            examples={
                "Send problems to the Apprise URL in a file": (
                    "swarmpy notify add --name ops --url-file slack-url.txt"
                ),
            },
        ),
        Command(
            "ls",
            "List receivers and the state of their deliveries",
            f"{_HANDLERS}:ls",
            aliases=("list",),
            flags=(FORMAT, Flag("quiet", BOOL, "Only display IDs", short="q")),
        ),
        Command(
            "rm",
            "Remove receivers",
            f"{_HANDLERS}:rm",
            aliases=("remove",),
            args="RECEIVER [RECEIVER...]",
            count=(1, -1),
        ),
        Command(
            "test",
            "Send a test message to receivers, by default to all",
            f"{_HANDLERS}:test",
            args="[RECEIVER...]",
            count=(0, -1),
        ),
    ),
)
