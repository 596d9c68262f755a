"""Template errors.

A message may quote the template and name fields and types. It never quotes a value, which could be a secret.
"""


class TemplateError(ValueError):
    """The template cannot be parsed or evaluated."""

    def __init__(self, message: str, reason: str = "", line: int = 1) -> None:
        super().__init__(message)
        self.reason = reason or message
        """The message without the full text of the template. It may still quote a token."""
        self.line = line

    def locate(self, text: str, offset: int) -> None:
        """Set `line` from an offset in the template's text."""
        self.line = text.count("\n", 0, offset) + 1


class OutOfRangeError(TemplateError):
    """An index is out of range. The same template may succeed with other data."""
