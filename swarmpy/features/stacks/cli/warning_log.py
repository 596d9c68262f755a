"""The warnings of a deployment. Those that the last one has printed shrink to one line."""

from collections.abc import Collection
from typing import Self

from swarmpy.cli.format.output import warn
from swarmpy.model.warning_keys import warning_key


class WarningLog:
    """Prints the new warnings at once, and the line about the others when its block ends."""

    def __init__(self, printed_before: Collection[str] = ()) -> None:
        self._printed_before = printed_before
        self._repeated: set[str] = set()
        self.keys: set[str] = set()
        """The keys of all warnings so far."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if count := len(self._repeated):
            warn(f"{count} earlier {'warning' if count == 1 else 'warnings'}: see --all-warnings")

    def is_new(self, warning: str) -> bool:
        """Note a warning from the end of the deployment, unless its plan has had the same."""
        return warning_key(warning) not in self.keys and self._note(warning)

    def _note(self, warning: str) -> bool:
        """Note a warning, and return whether the caller should print it."""
        key = warning_key(warning)
        self.keys.add(key)
        if key in self._printed_before:
            self._repeated.add(key)
        return key not in self._printed_before

    def add(self, warning: str, text: str = "") -> None:
        """Print a warning if it is new. `text` is its wording for the user, if that differs."""
        if self._note(warning):
            warn(f"Warning: {text or warning}")
