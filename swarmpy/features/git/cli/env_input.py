"""Reads the variables to store from the user's files. The path "-" is standard input."""

import sys
from collections.abc import Iterable

from swarmpy.cli.format.output import warn
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.compose.context import Context, display_name, read_bytes
from swarmpy.compose.envfile import read_dotenv
from swarmpy.compose.errors import ComposeError

MAX_BYTES = 128 << 10
"""What the cluster stores for a stack in all."""


def read_variables(paths: Iterable[str]) -> dict[str, str]:
    """Read env files in Compose's syntax. Later ones win, and this shell's variables play no part."""
    context = Context()
    values: dict[str, str] = {}
    try:
        for path in paths:
            values |= read_dotenv(context.read(path, ""), display_name(path), context, values)
    except ComposeError as error:
        raise CommandError(str(error)) from None
    for use in context.uses:
        if use.text is None:
            context.warn(use.where, "this line has no value and is left out; write NAME=VALUE")
    for warning in context.warnings:
        warn(f"Warning: {warning}")
    return values


def read_value(path: str) -> str:
    """Read one value, without the line break that ends the file."""
    try:
        value = Context().read(path, "").removesuffix("\n")
    except ComposeError as error:
        raise CommandError(str(error)) from None
    if not value:
        raise CommandError(f"{display_name(path)} is empty: for an empty value, give NAME= instead")
    return value


def read_content(path: str) -> bytes:
    """Read a secret's file, byte for byte."""
    try:
        data = sys.stdin.buffer.read(MAX_BYTES + 1) if path == "-" else read_bytes(path, "", MAX_BYTES)
    except ComposeError as error:
        raise CommandError(str(error)) from None
    if not 0 < len(data) <= MAX_BYTES:
        raise CommandError(f"{display_name(path)} must have 1 byte to {MAX_BYTES >> 10} KiB: check the path")
    return data
