"""Contexts: named daemon addresses with their tokens, in one file that only its owner can read."""

import os

from swarmpy.client.errors import CommandError
lazy from swarmpy.client.context_file import DEFAULT, Context, Contexts, decode


def path() -> str:
    """Return the path of the file."""
    directory = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    return os.path.join(directory, "swarmpy", "contexts.json")


def load() -> Contexts:
    """Read the file, which need not exist. Raises CommandError."""
    try:
        with open(path(), "rb") as file:
            return decode(file.read())
    except (OSError, ValueError) as error:
        if not os.path.exists(path()):  # also under another user's home directory, as after `su`
            return Contexts(DEFAULT, {})
        reason = getattr(error, "strerror", None) or error
        raise CommandError(f"cannot read {path()}: {reason}; repair or remove it") from None


def override(name: str) -> None:
    """Put a context in effect for every client of this process, whatever the environment says."""
    os.environ["SWARMPY_CONTEXT"] = name
    for variable in ("SWARMPY_HOST", "SWARMPY_TOKEN"):
        os.environ.pop(variable, None)


def selected() -> Context | None:
    """Return the context in effect, or None for the default one. Raises CommandError."""
    if not (os.environ.get("SWARMPY_CONTEXT") or os.path.exists(path())):
        return None
    contexts = load()
    return contexts.get(contexts.selected_name)
