"""Types for declaring commands and flags, and the errors that commands raise.

Help, parsing, shell completion and the reference page are all generated from these declarations, so they stay
consistent. The classes avoid `dataclasses`, whose import would add 15 ms to every command.
"""

from collections.abc import Callable
from typing import Any

from swarmpy.client.errors import CommandError as CommandError  # noqa: PLC0414  exported with the other errors

SYNONYMS = {"plan": "dry-run", "dry-run": "plan"}
"""A command that has one of these flags accepts the other name too."""


class FlagError(Exception):
    """An unknown flag, or a missing or invalid flag value. Prints the usage and exits 125."""


class ArgumentCountError(Exception):
    """Too few or too many arguments. Prints the usage and exits 1."""


class FlagType:
    """The type of a flag's value. `metavar` is shown in help; `parse` raises ValueError for invalid input."""

    __slots__ = ("choices", "is_bool", "many", "metavar", "parse")

    def __init__(
        self,
        metavar: str,
        parse: Callable[[str], Any],
        *,
        many: bool = False,
        is_bool: bool = False,
        choices: tuple[str, ...] = (),
    ) -> None:
        self.metavar = metavar
        self.parse = parse
        self.many = many
        self.is_bool = is_bool
        self.choices = choices


class Flag:
    """A command-line flag.

    `field` is the spec field that it sets, or "" if the handler applies it. A zero value removes the field
    unless it is a `pointer` in Docker's API. A flag with `unsupported` is recognized but rejected with that
    reason.
    """

    __slots__ = ("default", "field", "help", "kind", "name", "pointer", "short", "unsupported")

    def __init__(self, name: str, kind: FlagType, help: str, *, short: str = "", default: str = "",  # noqa: A002  same as argparse
                 field: str = "", pointer: bool = False, unsupported: str = "") -> None:  # fmt: skip
        self.name = name
        self.kind = kind
        self.help = help
        self.short = short
        self.default = default
        self.field = field
        self.pointer = pointer
        self.unsupported = unsupported

    @property
    def display_name(self) -> str:
        """The flag as error messages name it: `-q, --quiet` or `--replicas`."""
        return f"-{self.short}, --{self.name}" if self.short else f"--{self.name}"


class Command:
    """A command with its arguments, flags, help and `handler` ("module:function").

    `completes` is the object kind to complete arguments from, such as "service", or a tuple of words.
    `options_first` stops flag parsing at the first argument, as in `service create IMAGE COMMAND -x`. A `raw`
    command has its own parser and receives its arguments unparsed. `examples` maps a purpose to its shell
    command. `details` follows the one line of `help` in the command's own help.
    """

    __slots__ = (
        "_flags",
        "aliases",
        "arg_count",
        "args",
        "completes",
        "details",
        "examples",
        "handler",
        "help",
        "name",
        "options_first",
        "raw",
    )

    def __init__(self, name: str, help: str, handler: str, *, args: str = "",  # noqa: A002, PLR0913  same as argparse
                 count: tuple[int, int] = (0, 0),
                 flags: tuple[Flag, ...] | Callable[[], tuple[Flag, ...]] = (),
                 aliases: tuple[str, ...] = (), options_first: bool = False,
                 completes: str | tuple[str, ...] = "", raw: bool = False, details: str = "",
                 examples: dict[str, str] | None = None) -> None:  # fmt: skip
        self.name = name
        self.help = help
        self.handler = handler
        self.args = args
        self.arg_count = count
        self._flags = flags
        self.aliases = aliases
        self.options_first = options_first
        self.completes = completes
        self.raw = raw
        self.details = details
        self.examples = examples or {}

    @property
    def flags(self) -> tuple[Flag, ...]:
        """The flags. A long list is declared as a function, so that the other commands need not import it."""
        if callable(self._flags):
            self._flags = self._flags()
        return self._flags

    def usage(self, path: str) -> str:
        """Return the usage line for this command when invoked as `path`, e.g. "swarmpy service ls"."""
        parts = [path] + (["[OPTIONS]"] if self.flags else []) + ([self.args] if self.args else [])
        return " ".join(parts)


class CommandGroup:
    """A group of subcommands. `advice` says what to use instead of commands that users expect it to have."""

    __slots__ = ("advice", "commands", "help", "name")

    def __init__(
        self,
        name: str,
        help: str,  # noqa: A002  same as argparse
        commands: tuple[Command, ...],
        advice: dict[str, str] | None = None,
    ) -> None:
        self.advice = advice or {}
        self.name = name
        self.help = help
        self.commands = commands

    def subgroup(self, word: str) -> CommandGroup | None:
        """Return the commands that are named `WORD NAME`, as in `stack env ls`, as a group, or None."""
        commands = tuple(command for command in self.commands if command.name.startswith(f"{word} "))
        return CommandGroup(self.name, self.help, commands) if commands else None

    def find(self, name: str) -> Command | None:
        """Return the command with this name or alias, or None."""
        for command in self.commands:
            if name == command.name or name in command.aliases:
                return command
        return None


class ParsedArgs:
    """A parsed command line: flag values, which flags were given, and the arguments."""

    __slots__ = ("args", "given", "global_words", "host", "path", "values", "words")

    def __init__(self, path: str, host: str) -> None:
        self.path = path
        self.host = host
        self.values: dict[str, Any] = {}
        self.given: set[str] = set()
        self.args: list[str] = []
        self.global_words: list[str] = []
        self.words: list[str] = []
        """`global_words` and `words` are the arguments as typed before and after the command's name. They are
        kept for messages that repeat the command line.
        """

    def has(self, *names: str) -> bool:
        """Return whether any of the flags was given."""
        return any(name in self.given for name in names)

    def get_bool(self, name: str) -> bool:
        """Return the value of a boolean flag."""
        return bool(self.values.get(name, False))

    def get_str(self, name: str, default: str = "") -> str:
        """Return the value of a string flag."""
        value = self.values.get(name, default)
        return default if value is None else str(value)

    def get_list(self, name: str) -> list[Any]:
        """Return the values of a repeatable flag."""
        return list(self.values.get(name, ()))
