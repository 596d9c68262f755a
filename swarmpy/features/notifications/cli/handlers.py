"""The handlers for `swarmpy notify`. No message repeats an argument that may be a URL."""

import re
import sys
from collections.abc import Sequence
from contextlib import nullcontext
from typing import Any

from swarmpy.cli.format.human import time_ago
from swarmpy.cli.format.output import echo, print_list, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client
from swarmpy.model.text import decode_text

PATH = "/swarmpy/v1/receivers"
MAX_FILE_BYTES = 8192
_HEADERS = {
    "ID": "ID",
    "Name": "NAME",
    "Service": "SERVICE",
    "Status": "STATUS",
    "Queued": "QUEUED",
    "LastSent": "LAST SENT",
    "Error": "ERROR",
}


def add(parsed: ParsedArgs) -> int:
    """Add a receiver and print its name."""
    path = parsed.get_str("url-file")
    if bool(path) == bool(parsed.args):
        raise CommandError("give the URL in one way: as the argument, with --url-file, or on stdin with -")
    url = _read(path or "-") if path or parsed.args[0] == "-" else parsed.args[0]
    added = Client(parsed.host).call("POST", PATH, body={"url": url, "name": parsed.get_str("name")})
    echo(added["name"])
    warn(f"Nothing was sent yet. Try it with 'swarmpy notify test {added['name']}'.")
    return 0


def _read(path: str) -> str:
    try:
        with nullcontext(sys.stdin.buffer) if path == "-" else open(path, "rb") as file:
            return decode_text(file.read(MAX_FILE_BYTES), "--url-file").strip()
    except OSError as error:
        raise CommandError(f"cannot read the file with the URL: {error.strerror}") from None


def _row(receiver: dict[str, Any]) -> dict[str, str]:
    status = "ok" if receiver["sent"] else "unused"
    dropped = f" ({receiver['dropped']} dropped)" if receiver["dropped"] else ""
    return {
        "ID": receiver["id"],
        "Name": receiver["name"],
        "Service": receiver["service"],
        "Status": "failing" if receiver["failures"] else status,
        "Queued": f"{receiver['queued']}{dropped}",
        "LastSent": time_ago(receiver["sent_at"]) if receiver["sent_at"] else "",
        "Error": receiver["error"],
    }


def ls(parsed: ParsedArgs) -> int:
    """List the receivers."""
    rows = [_row(receiver) for receiver in Client(parsed.host).get(PATH)["receivers"]]
    format_ = parsed.get_str("format")
    quiet = parsed.get_bool("quiet")
    print_list(rows, _HEADERS, tuple(_HEADERS)[1:], format_=format_, quiet=quiet)
    return 0


def rm(parsed: ParsedArgs) -> int:
    """Remove receivers."""
    return _for_each(Client(parsed.host), parsed.args, "DELETE", "", "")


def test(parsed: ParsedArgs) -> int:
    """Send a test message. Exits 1 unless every receiver accepts it."""
    client = Client(parsed.host)
    names = parsed.args or [receiver["name"] for receiver in client.get(PATH)["receivers"]]
    if not names:
        raise CommandError("there is no receiver: add one with 'swarmpy notify add'")
    return _for_each(client, names, "POST", "/test", ": sent")


def _for_each(client: Client, names: Sequence[str], method: str, action: str, success: str) -> int:
    if not all(re.fullmatch(r"\w[\w.-]*", name, re.ASCII) for name in names):
        raise CommandError("give receivers by name or ID, not by URL: see 'swarmpy notify ls'")
    code = 0
    for name in names:
        try:
            client.call(method, f"{PATH}/{name}{action}")
        except CommandError as error:
            warn(error.message)
            code = 1
        else:
            echo(name + success)
    return code
