"""The command that joins the group `swarmpy net`."""

from swarmpy.cli.commands.common_flags import FORMAT
from swarmpy.cli.parser.definitions import Command

COMMANDS = (
    Command(
        "peers",
        "List the WireGuard path between every two nodes",
        "swarmpy.features.wireguard.cli.peers:peers",
        args="[NODE]",
        count=(0, 1),
        flags=(FORMAT,),
    ),
)
