"""Lists the CLI's commands, and parses flags without running a command."""

from swarmpy.cli.parser import registry as commands
from swarmpy.cli.parser.definitions import Command, ParsedArgs
from swarmpy.cli.parser.flags import parse


def parsed(flags, *args):
    return parse(Command("x", "", "", flags=flags, count=(0, 1)), list(args), ParsedArgs("x", ""))


def all_commands() -> list[tuple[str, Command]]:
    found = [(f"swarmpy {word}", commands.load_top_level(word)) for word in commands.TOP_LEVEL]
    return found + [
        (f"swarmpy {word} {verb.name}", verb)
        for word in commands.GROUPS
        for verb in commands.load_group(word).commands
    ]
