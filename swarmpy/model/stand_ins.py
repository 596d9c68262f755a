"""Values that take the place of missing variables, so that checking can go on. They are never deployed."""

_NUMBER = "64739"


def for_variable(name: str, path: str) -> str:
    """Return a value that is likely to be valid at this dotted path: a port, or else a host or image name."""
    if "PORT" in name.upper() or ".ports" in path:
        return _NUMBER
    return f"unset-{_NUMBER}.invalid"


def as_word(text: str) -> str:
    """Return the text without the dots in its stand-ins, for where a dot would end a name."""
    return text.replace(f"{_NUMBER}.", f"{_NUMBER}-")


def occurs_in(text: str) -> bool:
    """Return whether the text may derive from such a value."""
    return _NUMBER in text
