"""--help output in Docker's layout, generated from the command definitions."""

import os
import textwrap

from swarmpy.cli.parser.definitions import SYNONYMS, Command, CommandGroup, Flag
from swarmpy.cli.parser.registry import EVERYDAY, GLOBAL_FLAGS, SECTIONS


def terminal_width() -> int:
    """Return the width from COLUMNS or the terminal, defaulting to 80."""
    try:
        return int(os.environ["COLUMNS"])
    except KeyError, ValueError:
        pass
    try:
        return os.get_terminal_size().columns or 80
    except OSError:
        return 80


def _flag_column(flag: Flag) -> str:
    short = f"-{flag.short}, " if flag.short else "    "
    metavar = f" {flag.kind.metavar}" if flag.kind.metavar else ""
    return f"  {short}--{flag.name}{metavar}"


def flag_help(flag: Flag) -> str:
    """Return a flag's help text with its default and a note if it is unsupported."""
    text = flag.help
    if flag.name in SYNONYMS:
        text += f" (same as --{SYNONYMS[flag.name]})"
    if flag.default:
        text += (
            f' (default "{flag.default}")' if flag.kind.metavar == "string" else f" (default {flag.default})"
        )
    return f"{text} (not supported yet)" if flag.unsupported else text


def _format_flags(flags: tuple[Flag, ...]) -> list[str]:
    column = max((len(_flag_column(flag)) for flag in flags), default=0) + 3
    lines: list[str] = []
    for flag in sorted(flags, key=lambda item: item.name):
        wrapped = textwrap.wrap(flag_help(flag), max(terminal_width() - column, 24)) or [""]
        lines.append(_flag_column(flag).ljust(column) + wrapped[0])
        lines += [" " * column + text for text in wrapped[1:]]
    return lines


def _format_commands(pairs: list[tuple[str, str]], name_width: int) -> list[str]:
    return [f"  {name.ljust(name_width)}  {text}" for name, text in pairs]


def format_examples(command: Command, indent: str) -> str:
    """Return a command's examples as shell text, each below a comment with its purpose."""
    text = "\n\n".join(f"# {purpose}\n{line}" for purpose, line in command.examples.items())
    return textwrap.indent(text, indent)


def command_help(command: Command, path: str) -> str:
    """Return the help for a command."""
    lines = [f"Usage:  {command.usage(path)}", "", command.help]
    if command.details:
        lines += ["", *textwrap.wrap(command.details, max(terminal_width(), 24), break_on_hyphens=False)]
    if command.aliases:
        parent = path.rpartition(" ")[0]
        lines += [
            "",
            "Aliases:",
            "  " + ", ".join(f"{parent} {name}" for name in (command.name, *command.aliases)),
        ]
    if command.flags:
        lines += ["", "Options:", *_format_flags(command.flags)]
    if command.examples:  # last, so that a long list of options does not push them off the screen
        lines += ["", "Examples:", format_examples(command, "  ")]
    return "\n".join(lines)


def group_help(group: CommandGroup) -> str:
    """Return the help for a command group."""
    path = f"swarmpy {group.name}"
    lines = [f"Usage:  {path} COMMAND", "", group.help, "", "Commands:"]
    pairs = sorted((command.name, command.help) for command in group.commands)
    lines += _format_commands(pairs, max(len(name) for name, _ in pairs))
    return "\n".join([*lines, "", f"Run '{path} COMMAND --help' for more information on a command."])


def root_help() -> str:
    """Return the top-level help."""
    lines = ["Usage:  swarmpy [OPTIONS] COMMAND", "", "Run containers across a cluster of hosts"]
    lines += ["", "Everyday commands:", *_format_commands([*EVERYDAY.items()], max(map(len, EVERYDAY)))]
    lines += ["", "All commands:"]
    column = max(map(len, SECTIONS)) + 4
    for heading, names in SECTIONS.items():
        width = max(terminal_width() - column, 24)
        first, *rest = textwrap.wrap(", ".join(names), width, break_on_hyphens=False)
        lines += [f"  {heading}".ljust(column) + first, *(" " * column + text for text in rest)]
    lines += ["", "Options:", *_format_flags(GLOBAL_FLAGS)]
    return "\n".join([*lines, "", "Run 'swarmpy COMMAND --help' for more information on a command."])
