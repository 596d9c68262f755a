"""Entry point of the `swarmpy` command: dispatch, error reporting and exit codes.

Exit codes match Docker's: 0 success, 1 daemon error or invalid arguments, 64 invalid --format template, 125
invalid or unsupported flag, 130 interrupted.
"""

import io
import os
import sys
from importlib import import_module
from typing import TextIO

from swarmpy.cli.format.output import warn
from swarmpy.cli.parser import flags
from swarmpy.cli.parser import registry as commands
from swarmpy.cli.parser.definitions import (
    ArgumentCountError,
    Command,
    CommandError,
    CommandGroup,
    FlagError,
    ParsedArgs,
)
from swarmpy.cli.parser.suggestions import did_you_mean, suggest
from swarmpy.client import contexts
from swarmpy.model.text import TextError
lazy from swarmpy import __version__
lazy from swarmpy.cli.parser.completion import complete
lazy from swarmpy.cli.parser.help_text import command_help, group_help, root_help

EXIT_BAD_FLAG = 125
EXIT_INTERRUPTED = 130
EXIT_BROKEN_PIPE = 141


def main(argv: list[str] | None = None) -> int:
    """Run one command line and return the exit code. User errors never raise."""
    sys.stdout = sys.stdout or _open_devnull()  # None if the caller closed the descriptor
    sys.stderr = sys.stderr or _open_devnull()
    if isinstance(sys.stdout, io.TextIOWrapper):  # user data may not fit the locale's encoding
        sys.stdout.reconfigure(errors="backslashreplace")
    try:
        try:
            code = _dispatch(_require_utf8(list(sys.argv[1:] if argv is None else argv)))
            sys.stdout.flush()
        except CommandError as error:
            warn(error.message)
            code = error.code
    except KeyboardInterrupt:
        code = EXIT_INTERRUPTED
    except BrokenPipeError:
        # The reader closed the pipe, as `| head` does.
        _discard_stdout()
        code = EXIT_BROKEN_PIPE
    except TextError as error:
        warn(f"swarmpy: {error}")
        code = 1
    except OSError as error:
        _discard_stdout()
        context = error.filename or "I/O error (the operation may have succeeded)"
        warn(f"swarmpy: {context}: {error.strerror or error}")
        code = 1
    return code


def _open_devnull() -> TextIO:
    return open(os.devnull, "w", encoding="utf-8")


def _discard_stdout() -> None:
    """Redirect stdout to /dev/null so that the flush at exit does not fail again."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _require_utf8(argv: list[str]) -> list[str]:
    """Return `argv`. Raises CommandError for an argument that is not UTF-8, which the API cannot carry."""
    for arg in argv:
        try:
            arg.encode()
        except UnicodeEncodeError:
            display = arg.encode(errors="backslashreplace").decode()
            raise CommandError(f'swarmpy: the argument "{display}" is not valid UTF-8') from None
    return argv


def _dispatch(argv: list[str]) -> int:
    root = Command(
        "swarmpy", "", "", args="COMMAND", count=(0, -1), flags=commands.GLOBAL_FLAGS, options_first=True
    )
    global_args = ParsedArgs("swarmpy", "")
    try:
        flags.parse(root, argv, global_args)
    except FlagError as error:
        raise CommandError(
            f"{error}\n\nUsage:  swarmpy [OPTIONS] COMMAND\n\nRun 'swarmpy --help' for more information",
            EXIT_BAD_FLAG,
        ) from None
    if global_args.get_bool("version"):
        print(f"swarmpy version {__version__}")
        return 0
    rest = global_args.args
    if rest and rest[0] == "help":
        rest = [*rest[1:], "--help"]
    if global_args.get_bool("help") or not rest or rest[0] in ("-h", "--help"):
        print(root_help())
        return 0
    if global_args.has("context"):
        if global_args.has("host") or not global_args.get_str("context"):
            raise CommandError("--context needs a name, and cannot be combined with --host", EXIT_BAD_FLAG)
        contexts.override(global_args.get_str("context"))
    global_args.words = argv[: len(argv) - len(global_args.args)]
    return _dispatch_command(rest, global_args)


def _dispatch_command(argv: list[str], global_args: ParsedArgs) -> int:
    name = argv[0]
    rest = argv[1:]
    if name == "__complete":
        return complete(rest, global_args.get_str("host"))
    if name in commands.TOP_LEVEL:
        return _run_command(commands.load_top_level(name), f"swarmpy {name}", rest, global_args)
    if name not in commands.GROUPS:
        hint = did_you_mean(commands.subcommands_named(name)) or suggest(
            name, [*commands.GROUPS, *commands.TOP_LEVEL, "help"]
        )
        raise CommandError(
            f"swarmpy: unknown command: swarmpy {name}{hint}\n\nRun 'swarmpy --help' for more information"
        )
    return _run_group(commands.load_group(name, rest[0] if rest else ""), rest, global_args)


def _run_group(group: CommandGroup, argv: list[str], global_args: ParsedArgs) -> int:
    path = f"swarmpy {group.name}"
    if not argv or argv[0] in ("-h", "--help"):
        print(group_help(group))
        return 0
    if argv[0].startswith("-"):
        raise CommandError(
            f"unknown flag: {argv[0]}{suggest(argv[0], ['--help'])}\n\n"
            f"Usage:  {path} COMMAND\n\nRun '{path} --help' for more information",
            EXIT_BAD_FLAG,
        )
    if subgroup := group.subgroup(argv[0]):
        if len(argv) == 1 or argv[1].startswith("-"):
            return _run_group(subgroup, argv[1:], global_args)
        argv = [f"{argv[0]} {argv[1]}", *argv[2:]]
    command = group.find(argv[0])
    if command is None:
        hint = suggest(argv[0], [name for item in group.commands for name in (item.name, *item.aliases)])
        if advice := group.advice.get(argv[0]):
            hint = f"\n\n{advice}"
        raise CommandError(
            f"swarmpy: unknown command: {path} {argv[0]}{hint}\n\n"
            f"Usage:  {path}\n\nRun '{path} --help' for more information"
        )
    return _run_command(command, f"{path} {command.name}", argv[1:], global_args)


def _run_command(command: Command, path: str, argv: list[str], global_args: ParsedArgs) -> int:
    parsed = ParsedArgs(path, global_args.get_str("host"))
    parsed.global_words, parsed.words = global_args.words, argv
    usage = f"\n\nUsage:  {command.usage(path)}\n\nRun '{path} --help' for more information"
    try:
        flags.parse(command, argv, parsed)
    except FlagError as error:
        raise CommandError(f"{error}{usage}", EXIT_BAD_FLAG) from None
    except ArgumentCountError as error:
        raise CommandError(f"swarmpy: {error}{usage}") from None
    if parsed.get_bool("help"):
        print(command_help(command, path))
        return 0
    module, _, function = command.handler.partition(":")
    code: int = getattr(import_module(module), function)(parsed)
    return code


if __name__ == "__main__":
    sys.exit(main())
