"""Collects the errors after which loading can go on, such as missing variables and files."""

from collections.abc import Iterator
from contextlib import contextmanager

from swarmpy.compose.errors import ComposeError
from swarmpy.model import stand_ins

HOW_TO_SET = "set it in the environment or .env"


class Problems:
    """The errors of one project. What was loaded despite `errors` may be checked, but never deployed.

    Unless it `collects`, the first error is raised. `how_to_set` is the advice for a missing variable.
    """

    def __init__(self, *, collects: bool = True, how_to_set: str = HOW_TO_SET) -> None:
        self._collects = collects
        self.how_to_set = how_to_set
        self.errors: dict[str, None] = {}
        """An ordered set of messages."""
        self.required: dict[str, str] = {}
        """The stand-ins for the required variables that have no value."""
        self.unset: dict[str, str] = {}
        """By location, a variable that became an empty string, and may thus have caused an error there."""

    def add(self, error: ComposeError) -> None:
        """Note an error, unless it is only about a stand-in."""
        if not self._collects:
            raise error
        text = str(error)
        if error.where in self.unset:
            text += f" (variable {self.unset[error.where]} is not set)"
        if not (self.required and stand_ins.occurs_in(text)):
            self.errors[text] = None

    def stand_in(self, name: str, reason: str, where: str, path: str) -> str:
        """Note the first use of a required variable without a value, and return a value to go on with."""
        if name not in self.required:
            text = f"required variable {name} has no value{reason}; {self.how_to_set}"
            self.add(ComposeError(where, text))
            self.required[name] = stand_ins.for_variable(name, path)
        return self.required[name]

    @contextmanager
    def noted(self) -> Iterator[None]:
        """Note an error that ends the block, and go on after it."""
        try:
            yield
        except ComposeError as error:
            self.add(error)


def strict() -> Problems:
    """Return problems that end the loading at once."""
    return Problems(collects=False)
