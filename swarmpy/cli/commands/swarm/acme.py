"""The `--acme-*` flags of `init` and `swarm update`."""

from __future__ import annotations

from pathlib import Path

from swarmpy.cli.parser.definitions import ParsedArgs
from swarmpy.client.errors import CommandError
from swarmpy.model import acme

PATH = "/swarmpy/v1/acme"
_FIELDS = {
    "acme-email": "Email",
    "acme-directory": "Directory",
    "acme-ca-file": "CABundle",
    "acme-dns-secret": "DNSSecret",
}
FLAG_NAMES = frozenset({*_FIELDS, "acme-self-check"})


def read_settings(parsed: ParsedArgs) -> dict[str, str | bool]:
    """Return the request body for the flags that were given. Raises CommandError."""
    given = {field: parsed.get_str(flag) for flag, field in _FIELDS.items() if parsed.has(flag)}
    for flag, field in _FIELDS.items():
        if given.get(field) == "":  # an unset shell variable must not select the public CA
            raise CommandError(f'--{flag} is empty: give a value, or "none" to remove the setting')
    texts = {field: "" if value == "none" else value for field, value in given.items()}
    if path := texts.get("CABundle"):
        try:
            with Path(path).open(encoding="ascii", errors="ignore") as file:
                texts["CABundle"] = file.read(acme.MAX_BUNDLE_BYTES + 1) or "\n"
        except OSError as error:
            raise CommandError(f"cannot read --acme-ca-file {path}: {error.strerror}") from None
    try:
        acme.check_settings(texts.get("Email"), texts.get("Directory"), texts.get("CABundle"))
    except ValueError as error:
        raise CommandError(str(error)) from None
    check = {"SelfCheck": parsed.get_bool("acme-self-check")} if parsed.has("acme-self-check") else {}
    return {**texts, **check}
