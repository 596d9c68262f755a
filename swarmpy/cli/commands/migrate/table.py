"""Command definition for `swarmpy import`."""

from swarmpy.cli.parser.definitions import Command, CommandGroup, Flag
from swarmpy.cli.parser.values import STRING

GROUP = CommandGroup(
    "import",
    "Move in from another cluster",
    (
        Command(
            "import",
            "Write stack files for the services of a Docker swarm or swarmpy cluster",
            "swarmpy.cli.commands.migrate.handlers:import_cluster",
            args="DIR",
            count=(1, 1),
            flags=(
                Flag(
                    "from",
                    STRING,
                    "A manager of the cluster: unix://PATH, ssh://[USER@]HOST[:PORT][/PATH] or "
                    "tcp://HOST[:PORT] (required)",
                ),
            ),
            examples={
                "Write the stacks of a Docker swarm to the directory stacks": (
                    "swarmpy import --from ssh://admin@old-manager stacks"
                ),
            },
        ),
    ),
)
