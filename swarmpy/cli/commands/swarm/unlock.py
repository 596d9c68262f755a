"""Handlers for `swarmpy swarm unlock` and `swarm unlock-key`."""

import getpass
import sys

from swarmpy.cli.commands.swarm.handlers import START_TIMEOUT, has_autolock, unlock_instructions
from swarmpy.cli.format.output import echo
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client
from swarmpy.client.conflicts import update_cluster
from swarmpy.model.text import decode_text

MAX_LINE_BYTES = 1024
ENABLE_HINT = "enable it with `swarmpy swarm update --autolock=true`"


def unlock(parsed: ParsedArgs) -> int:
    """Unlock this manager with a key from the terminal or stdin; never from the command line."""
    client = Client(parsed.host)
    state = client.get("/info")["Swarm"].get("LocalNodeState")
    if state == "inactive":
        raise CommandError("Error: This node is not part of a swarm")
    if state != "locked":
        raise CommandError("Error: swarm is not locked")
    key = _read_key()
    if not key:
        raise CommandError("no unlock key was given: enter it at the prompt, or pass it on stdin")
    Client(parsed.host, timeout=START_TIMEOUT).call("POST", "/swarm/unlock", {"UnlockKey": key})
    return 0


def _read_key() -> str:
    if not sys.stdin.isatty():
        return decode_text(sys.stdin.buffer.readline(MAX_LINE_BYTES), "<stdin>").strip()
    try:
        return getpass.getpass("Enter unlock key: ").strip()
    except EOFError, UnicodeError:
        return ""


def unlock_key(parsed: ParsedArgs) -> int:
    """Show or rotate the unlock key."""
    client = Client(parsed.host)
    quiet = parsed.get_bool("quiet")
    if parsed.get_bool("rotate"):
        if not has_autolock(client):
            raise CommandError(f"cannot rotate because autolock is not turned on: {ENABLE_HINT}")
        update_cluster(client, rotate="rotateManagerUnlockKey")
        if not quiet:
            echo("Successfully rotated manager unlock key.\n")
    key = client.get("/swarm/unlockkey")["UnlockKey"]
    if not key:
        raise CommandError(f"no unlock key is set, because autolock is off: {ENABLE_HINT}")
    echo(key if quiet else unlock_instructions(key))
    return 0
