"""Handlers for `swarmpy context create`, `ls`, `rm` and `use`. None of them contacts a daemon."""

import fcntl
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager

from swarmpy.cli.format.output import echo, print_list, remove_each, warn
from swarmpy.cli.output_file import open_output
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.cli.token_file import read_token_file
from swarmpy.client import contexts
from swarmpy.client.api import DEFAULT_HOST, check_host, is_tcp
from swarmpy.client.context_file import DEFAULT, Context, Contexts
from swarmpy.model import user_tokens

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.+-]{0,63}")
_HEADERS = {"Name": "NAME", "Current": "CURRENT", "Host": "ADDRESS"}


@contextmanager
def _locked() -> Iterator[Contexts]:
    """Yield the contexts, and keep other commands from changing them during the block."""
    directory = os.path.dirname(contexts.path())
    os.makedirs(directory, mode=0o700, exist_ok=True)
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield contexts.load()
    finally:
        os.close(descriptor)


def _save(stored: Contexts) -> None:
    with open_output(contexts.path()) as file:
        file.write(stored.encode())


def _token(parsed: ParsedArgs, host: str) -> str:
    if not is_tcp(host):
        if parsed.has("token-file"):
            raise CommandError("--token-file is only for tcp:// addresses: ssh and sockets need no token")
        return ""
    if parsed.has("token-file"):
        token = read_token_file(parsed.get_str("token-file"))
    else:
        token = os.environ.get("SWARMPY_TOKEN", "").strip()
    if not token:
        raise CommandError("a tcp:// address needs a token: pass it with --token-file, or in SWARMPY_TOKEN")
    try:
        user_tokens.pin_of(token)
    except ValueError as error:
        raise CommandError(f"invalid token: {error}") from None
    return token


def create(parsed: ParsedArgs) -> int:
    """Store a context."""
    name, host = parsed.args
    if name == DEFAULT or not _NAME.fullmatch(name):
        raise CommandError(
            f'invalid context name "{name}": use up to 64 letters, digits and _ . + -, and not "{DEFAULT}"'
        )
    if not host:
        raise CommandError("the address is empty: use tcp://HOST[:PORT], ssh://[USER@]HOST or unix://PATH")
    check_host(host)
    context = Context(host, _token(parsed, host))
    with _locked() as stored:
        if name in stored.by_name and not parsed.get_bool("force"):
            raise CommandError(f'context "{name}" already exists: --force replaces it')
        _save(stored._replace(by_name={**stored.by_name, name: context}))
    echo(name)
    return 0


def use(parsed: ParsedArgs) -> int:
    """Make a context the current one, and name the variables that override it."""
    with _locked() as stored:
        name = parsed.args[0]
        context = stored.get(name)
        _save(stored._replace(current=name))
    echo(name)
    overriding = [
        "SWARMPY_HOST",
        "SWARMPY_CONTEXT",
        *(["SWARMPY_TOKEN"] if context and context.token else []),
    ]
    for variable in filter(os.environ.get, overriding):
        warn(f"Warning: {variable} is set and overrides the context: unset it")
    return 0


def ls(parsed: ParsedArgs) -> int:
    """List the contexts, without their tokens."""
    stored = contexts.load()
    hosts = {DEFAULT: DEFAULT_HOST} | {name: context.host for name, context in stored.by_name.items()}
    current = "" if os.environ.get("SWARMPY_HOST") else stored.selected_name
    rows = [
        {"ID": name, "Name": name, "Current": "*" if name == current else "", "Host": host}
        for name, host in hosts.items()
    ]
    print_list(
        rows, _HEADERS, tuple(_HEADERS), format_=parsed.get_str("format"), quiet=parsed.get_bool("quiet")
    )
    if not current:
        warn("Warning: SWARMPY_HOST is set and overrides the current context")
    return 0


def rm(parsed: ParsedArgs) -> int:
    """Remove contexts, continuing after failures."""

    def remove(name: str) -> None:
        with _locked() as stored:
            if stored.get(name) is None:
                raise CommandError("the default context cannot be removed")
            if name == stored.current and not parsed.get_bool("force"):
                raise CommandError(
                    f'context "{name}" is the current one, and later commands would go to this machine\'s '
                    "daemon instead: use another context first, or add --force"
                )
            del stored.by_name[name]
            _save(stored._replace(current=DEFAULT) if name == stored.current else stored)

    return remove_each(parsed.args, remove)
