"""The table of the commands without a noun that are swarmpy's own."""

from __future__ import annotations

from swarmpy.cli.parser.definitions import Flag, Noun, Verb
from swarmpy.cli.parser.values import STRING, SWITCH, choice

_DRY_RUN = Flag("dry-run", SWITCH, "Print the changes without making them")

NOUN = Noun(
    "",
    "",
    (
        Verb(
            "info",
            "Show what this node is and what it sees of its cluster",
            "swarmpy.cli.commands.system.info:info",
            flags=(Flag("format", STRING, "Format output: 'json', or a Go template", short="f"),),
        ),
        Verb(
            "explain",
            "Say why a task or service runs where it does, or does not",
            "swarmpy.cli.commands.system.explain:explain",
            args="TASK|SERVICE",
            count=(1, 1),
            subject="service",
            flags=(Flag("json", SWITCH, "Print the whole answer as JSON"),),
        ),
        Verb(
            "doctor",
            "Check that this machine and its node are healthy",
            "swarmpy.cli.commands.system.doctor:doctor",
            flags=(Flag("format", choice("text", "json"), 'Format output ("text", "json")', short="f"),),
        ),
        Verb(
            "install",
            "Install the daemon as a systemd service, or upgrade it",
            "swarmpy.cli.commands.system.install:install",
            flags=(_DRY_RUN,),
        ),
        Verb(
            "uninstall",
            "Remove the systemd service; volumes are kept",
            "swarmpy.cli.commands.system.install:uninstall",
            flags=(_DRY_RUN, Flag("force", SWITCH, "Remove it even though the node is part of a cluster")),
        ),
        Verb(
            "daemon",
            "Run this node's daemon",
            "swarmpy.cli.commands.system.delegate:daemon",
            args="[OPTIONS]",
            count=(0, -1),
            raw=True,
        ),
        Verb(
            "lab",
            "Run a whole cluster on this machine",
            "swarmpy.cli.commands.system.delegate:lab",
            args="COMMAND",
            count=(0, -1),
            raw=True,
            subject=("up", "down", "status", "exec", "env", "kill", "start", "partition", "heal"),
        ),
        Verb(
            "sim",
            "Run the simulator",
            "swarmpy.cli.commands.system.delegate:sim",
            args="[OPTIONS]",
            count=(0, -1),
            raw=True,
        ),
        Verb(
            "completion",
            "Print a shell's completion script",
            "swarmpy.cli.parser.completion:script",
            args="bash|zsh|fish",
            count=(1, 1),
            subject=("bash", "zsh", "fish"),
        ),
    ),
)
