"""The `--acme-*` flags of `init` and `swarm update`."""

from pathlib import Path

from swarmpy.cli.parser.definitions import ParsedArgs
from swarmpy.client.errors import CommandError
from swarmpy.model import acme
from swarmpy.model.text import decode_text

PATH = "/swarmpy/v1/acme"
_FIELDS = {
    "acme-email": "Email",
    "acme-directory": "Directory",
    "acme-ca-file": "CABundle",
    "acme-dns-secret": "DNSSecret",
    "acme-eab-kid": "EABKeyID",
    "acme-eab-key-file": "EABKey",
}
_SWITCHES = {"acme-self-check": "SelfCheck", "acme-agree": "Agreed"}
FLAG_NAMES = frozenset({*_FIELDS, *_SWITCHES})


def read_settings(parsed: ParsedArgs, *, new_cluster: bool = False) -> dict[str, str | bool]:
    """Return the request body for the flags that were given. Raises CommandError."""
    given = {field: parsed.get_str(flag) for flag, field in _FIELDS.items() if parsed.has(flag)}
    for flag, field in _FIELDS.items():
        if given.get(field) == "":  # an unset shell variable must not select the public CA
            raise CommandError(f'--{flag} is empty: give a value, or "none" to remove the setting')
    texts = {field: "" if value == "none" else value for field, value in given.items()}
    if path := texts.get("CABundle"):
        texts["CABundle"] = _read("acme-ca-file", path) or "\n"
    if path := texts.get("EABKey"):
        texts["EABKey"] = _read("acme-eab-key-file", path).strip() or "\n"
    switches = {field: parsed.get_bool(flag) for flag, field in _SWITCHES.items() if parsed.has(flag)}
    try:
        acme.check_settings(texts.get("Email"), texts.get("Directory"), texts.get("CABundle"))
        acme.check_binding(texts.get("EABKeyID"), texts.get("EABKey"))
        directory = texts.get("Directory") or (acme.DEFAULT_DIRECTORY if new_cluster else "")
        acme.check_account(directory, texts.get("Email"), switches.get("Agreed"))
    except ValueError as error:
        raise CommandError(str(error)) from None
    return {**texts, **switches}


def _read(flag: str, path: str) -> str:
    try:
        with Path(path).open("rb") as file:
            return decode_text(file.read(acme.MAX_BUNDLE_BYTES + 1), path)
    except OSError as error:
        raise CommandError(f"cannot read --{flag} {path}: {error.strerror}") from None
