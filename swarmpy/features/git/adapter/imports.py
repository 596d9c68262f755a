"""Finishes importing before a process enters the jail, which has no Python files."""

import sys
from importlib import import_module
from types import LazyImportType

_CODECS = ("ascii", "idna", "unicode_escape", "utf_8_sig")
"""Python imports a codec when it is first used."""


def finish_imports() -> None:
    """Resolve every lazy import of every loaded module, and of the modules that this loads.

    Any later import then fails, wherever Python is installed.
    """
    for name in _CODECS:
        import_module(f"encodings.{name}")
    visited = {__package__}  # its lazy imports are the adapters that only the daemon uses
    while names := sorted(sys.modules.keys() - visited):
        visited.update(names)
        for name in names:
            _resolve(sys.modules[name])
    sys.meta_path.clear()


def _resolve(module: object) -> None:
    for name, value in list(getattr(module, "__dict__", {}).items()):
        if isinstance(value, LazyImportType):
            getattr(module, name)
