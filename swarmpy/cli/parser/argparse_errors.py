"""Docker-style exit codes for the argparse-based commands (`daemon`, `lab` and `sim`).

argparse exits with 2 on every error, whereas Docker distinguishes invalid flags (125) from invalid arguments
(1).
"""

import argparse
import re
from typing import Any, NoReturn

from swarmpy.cli.format.human import escape_control
from swarmpy.cli.parser.suggestions import suggest

EXIT_BAD_ARGUMENTS, EXIT_BAD_FLAG = 1, 125
_INVALID_CHOICE = re.compile(r"invalid choice: '(.*)' \(choose from (.*)\)$")
_UNKNOWN_FLAG = re.compile(r"unrecognized arguments:.*? (--[^ =]+)")


def exit_code_for(message: str) -> int:
    """Return the exit code for an argparse error message."""
    first, _, rest = message.partition(": ")
    if first == "the following arguments are required":
        subject = rest
    elif first == "unrecognized arguments":
        subject = next((arg for arg in rest.split() if arg.startswith("-")), rest)
    else:
        subject = first.removeprefix("argument ")
    return EXIT_BAD_FLAG if subject.startswith("-") and not subject.startswith("-- ") else EXIT_BAD_ARGUMENTS


class DockerStyleParser(argparse.ArgumentParser):
    """An ArgumentParser with Docker's exit codes, and suggestions for mistyped words."""

    def __init__(self, **options: Any) -> None:
        # argparse would suggest only choices, and in other words than the rest of the CLI.
        super().__init__(suggest_on_error=False, **options)

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> tuple[Any, list[str]]:
        """Reject unknown arguments in the subcommand's own parser, which knows the flags to suggest."""
        parsed, unknown = super().parse_known_args(args, namespace)
        if unknown:
            self.error(f"unrecognized arguments: {' '.join(unknown)}")
        return parsed, []

    def error(self, message: str) -> NoReturn:
        """Print the error and the usage, then exit."""
        text = escape_control(message) + self._suggestion(message)
        self.exit(exit_code_for(message), f"{self.prog}: {text}\n\n{self.format_usage()}")

    def _suggestion(self, message: str) -> str:
        if match := _INVALID_CHOICE.search(message):
            return suggest(match[1], match[2].replace("'", "").split(", "))
        if match := _UNKNOWN_FLAG.match(message):
            return suggest(match[1], [flag for action in self._actions for flag in action.option_strings])
        return ""
