"""What --help prints, from the tables, in the layout that Docker's users know.

What does not belong here: the reference page (`reference`), completion (`completion`).
"""

from __future__ import annotations

import os
import textwrap

from swarmpy.cli.parser.definitions import Command, CommandGroup, Flag
from swarmpy.cli.parser.registry import GLOBAL_FLAGS, GROUPS, TOP_LEVEL


def terminal_width() -> int:
    """Columns of the terminal (COLUMNS, or the terminal's own), 80 where there is none."""
    try:
        return int(os.environ["COLUMNS"])
    except (KeyError, ValueError):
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
    """A flag's help with its default and whether it is supported."""
    text = flag.help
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


def _format_commands(pairs: list[tuple[str, str]]) -> list[str]:
    column = max(len(name) for name, _ in pairs) + 2
    return [f"  {name.ljust(column)}{text}" for name, text in pairs]


def command_help(command: Command, path: str) -> str:
    """Help of one command."""
    lines = [f"Usage:  {command.usage(path)}", "", command.help]
    if command.aliases:
        parent = path.rpartition(" ")[0]
        lines += [
            "",
            "Aliases:",
            "  " + ", ".join(f"{parent} {name}" for name in (command.name, *command.aliases)),
        ]
    if command.flags:
        lines += ["", "Options:", *_format_flags(command.flags)]
    return "\n".join(lines)


def group_help(group: CommandGroup) -> str:
    """Help of a noun: its verbs."""
    path = f"swarmpy {group.name}"
    lines = [f"Usage:  {path} COMMAND", "", group.help, "", "Commands:"]
    lines += _format_commands(sorted((command.name, command.help) for command in group.commands))
    return "\n".join([*lines, "", f"Run '{path} COMMAND --help' for more information on a command."])


def root_help() -> str:
    """Help of swarmpy itself."""
    lines = ["Usage:  swarmpy [OPTIONS] COMMAND", "", "Run containers across many machines", "", "Commands:"]
    lines += _format_commands([(name, text) for name, (text, _) in TOP_LEVEL.items()])
    lines += [
        "",
        "Groups of commands:",
        *_format_commands([(name, text) for name, (text, _) in GROUPS.items()]),
    ]
    lines += ["", "Options:", *_format_flags(GLOBAL_FLAGS)]
    return "\n".join([*lines, "", "Run 'swarmpy COMMAND --help' for more information on a command."])
