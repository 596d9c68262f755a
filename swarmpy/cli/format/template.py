"""--format templates: handling of fields that the API omits, and exit code 64 for template errors."""

from typing import Any

from swarmpy.cli.format.fields import ZERO_VALUES, is_optional_field
from swarmpy.client.errors import CommandError
from swarmpy.gotemplate import errors
from swarmpy.gotemplate.evaluator import reject_missing, render
from swarmpy.gotemplate.format_functions import FORMAT_FUNCTIONS, HEADER_FUNCTIONS
from swarmpy.gotemplate.parser import parse
from swarmpy.gotemplate.values import valid_utf8

EXIT_BAD_TEMPLATE = 64


class TemplateError(CommandError):
    """The template cannot be parsed or evaluated."""

    def __init__(self, text: str) -> None:
        super().__init__(f"template parsing error: {text}", EXIT_BAD_TEMPLATE)


class Template:
    """A parsed template. Raises TemplateError."""

    def __init__(self, text: str) -> None:
        try:
            self._tree = parse(text, FORMAT_FUNCTIONS)
        except errors.TemplateError as error:
            raise TemplateError(error.reason) from None

    def render(self, data: Any, *, strict: bool = False, header: bool = False) -> str:
        """Evaluate the template. Raises TemplateError.

        A field that the API omits when empty has its zero value, unless `strict` is set. `header` renders the
        header row of a table.
        """

        def zero_value(parent: Any, name: str) -> Any:
            if parent is None:
                return None
            if isinstance(parent, dict) and is_optional_field(parent, name, data):
                return ZERO_VALUES.get(name)
            return reject_missing(parent, name)

        functions = HEADER_FUNCTIONS if header else FORMAT_FUNCTIONS
        try:
            text = render(self._tree, data, functions, missing=reject_missing if strict else zero_value)
        except errors.TemplateError as error:
            raise TemplateError(error.reason) from None
        return valid_utf8(text)
