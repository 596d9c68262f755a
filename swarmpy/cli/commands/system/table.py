"""The table of the commands without a noun that are swarmpy's own."""

from __future__ import annotations

from swarmpy.cli.parser.definitions import Command, CommandGroup, Flag
from swarmpy.cli.parser.values import BOOL, STRING, choice

_DRY_RUN = Flag("dry-run", BOOL, "Print the changes without making them")

GROUP = CommandGroup(
    "",
    "",
    (
        Command(
            "info",
            "Show what this node is and what it sees of its cluster",
            "swarmpy.cli.commands.system.info:info",
            flags=(Flag("format", STRING, "Format output: 'json', or a Go template", short="f"),),
        ),
        Command(
            "explain",
            "Say why a task or service runs where it does, or does not",
            "swarmpy.cli.commands.system.explain:explain",
            args="TASK|SERVICE",
            count=(1, 1),
            completes="service",
            flags=(Flag("json", BOOL, "Print the whole answer as JSON"),),
        ),
        Command(
            "doctor",
            "Check that this machine and its node are healthy",
            "swarmpy.cli.commands.system.doctor:doctor",
            flags=(Flag("format", choice("text", "json"), 'Format output ("text", "json")', short="f"),),
        ),
        Command(
            "install",
            "Install the daemon as a systemd service, or upgrade it",
            "swarmpy.cli.commands.system.install:install",
            flags=(_DRY_RUN,),
        ),
        Command(
            "uninstall",
            "Remove the systemd service; volumes are kept",
            "swarmpy.cli.commands.system.install:uninstall",
            flags=(_DRY_RUN, Flag("force", BOOL, "Remove it even though the node is part of a cluster")),
        ),
        Command(
            "daemon",
            "Run this node's daemon",
            "swarmpy.cli.commands.system.delegate:daemon",
            args="[OPTIONS]",
            count=(0, -1),
            raw=True,
        ),
        Command(
            "lab",
            "Run a whole cluster on this machine",
            "swarmpy.cli.commands.system.delegate:lab",
            args="COMMAND",
            count=(0, -1),
            raw=True,
            completes=("up", "down", "status", "exec", "env", "kill", "start", "partition", "heal"),
        ),
        Command(
            "sim",
            "Run the simulator",
            "swarmpy.cli.commands.system.delegate:sim",
            args="[OPTIONS]",
            count=(0, -1),
            raw=True,
        ),
        Command(
            "completion",
            "Print a shell's completion script",
            "swarmpy.cli.parser.completion:print_script",
            args="bash|zsh|fish",
            count=(1, 1),
            completes=("bash", "zsh", "fish"),
        ),
    ),
)
