"""Reads a repository's credentials from the files that flags name. They are never on the command line."""

import sys
from contextlib import nullcontext
from typing import Any

from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.model import restic
from swarmpy.model.text import TextError, decode_text

MAX_FILE_BYTES = 256 << 10
_FIELDS = {
    "password-file": "password",
    "env-file": "env",
    "ssh-key": "ssh_key",
    "known-hosts": "known_hosts",
    "cacert": "ca_bundle",
}


def read_repository(parsed: ParsedArgs, location: str | None) -> dict[str, Any]:
    """Return the location, unless it is None, and the credentials that were given. Raises CommandError."""
    found: dict[str, Any] = {
        field: _read(flag, parsed.get_str(flag)) for flag, field in _FIELDS.items() if parsed.has(flag)
    }
    try:
        if "env" in found:
            found["env"] = restic.parse_environment(found["env"])
        if location is not None:
            restic.check_location(location)
            found["location"] = location
    except ValueError as error:
        raise CommandError(str(error)) from None
    if "password" in found:
        found["password"] = found["password"].strip()  # as restic reads such a file
    return found


def _read(flag: str, path: str) -> str:
    try:
        with nullcontext(sys.stdin.buffer) if path == "-" else open(path, "rb") as file:
            data = file.read(MAX_FILE_BYTES + 1)
        if len(data) > MAX_FILE_BYTES:
            raise CommandError(
                f"--{flag} {path} is larger than {MAX_FILE_BYTES >> 10} KiB: is it the right file?"
            )
        return decode_text(data, path)
    except OSError as error:
        raise CommandError(f"cannot read --{flag} {path}: {error.strerror}") from None
    except TextError:
        raise CommandError(f"--{flag} {path} is not UTF-8 text: save it as UTF-8 or as base64") from None
