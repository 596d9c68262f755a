"""Reads a backup's passphrase from a file, stdin or the terminal; never from the command line."""

import base64
import getpass
import sys
from contextlib import nullcontext

from swarmpy.cli.parser.definitions import CommandError

HEADER = "X-Swarmpy-Passphrase"
MAX_BYTES = 1024


def passphrase_header(path: str, *, confirm: bool) -> dict[str, str]:
    """Return the request header with the passphrase from `path`, or from a prompt. Raises CommandError."""
    try:
        passphrase = _first_line(path) if path else _prompt(confirm=confirm).encode()
        if len(passphrase) > MAX_BYTES:
            raise CommandError(f"the passphrase is too long: the limit is {MAX_BYTES} bytes")
        passphrase.decode()
    except UnicodeError:
        raise CommandError(
            "the passphrase is not UTF-8 text: encode a binary key first, for example with base64"
        ) from None
    if not passphrase:
        raise CommandError("the passphrase is empty" + (f": put it on line 1 of {path}" if path else ""))
    return {HEADER: base64.b64encode(passphrase).decode()}


def _first_line(path: str) -> bytes:
    try:
        with nullcontext(sys.stdin.buffer) if path == "-" else open(path, "rb") as file:
            return file.readline(MAX_BYTES + 2).removesuffix(b"\n").removesuffix(b"\r")
    except OSError as error:
        raise CommandError(f"cannot read the passphrase from {path}: {error.strerror}") from None


def _prompt(*, confirm: bool) -> str:
    if not sys.stdin.isatty():
        raise CommandError("cannot ask for the passphrase, as stdin is not a terminal: use --passphrase-file")
    try:
        passphrase = getpass.getpass("Passphrase: ")
        if confirm and passphrase and getpass.getpass("Repeat the passphrase: ") != passphrase:
            raise CommandError("the passphrases do not match: no backup was written")
    except EOFError:
        return ""
    return passphrase
