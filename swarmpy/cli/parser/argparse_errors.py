"""Docker-style exit codes for the argparse-based commands (`daemon`, `lab` and `sim`).

argparse exits with 2 on every error, whereas Docker distinguishes invalid flags (125) from invalid arguments
(1).
"""

from __future__ import annotations

import argparse
from typing import NoReturn

EXIT_BAD_ARGUMENTS, EXIT_BAD_FLAG = 1, 125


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
    """An ArgumentParser with Docker's exit codes."""

    def error(self, message: str) -> NoReturn:
        """Print the error and the usage, then exit."""
        self.exit(exit_code_for(message), f"{self.prog}: {message}\n\n{self.format_usage()}")
