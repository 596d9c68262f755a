"""Commands that are written as one string, split into words as Compose does it or as Docker does.

Neither runs a shell. Compose drops everything from an unquoted `;`, `&`, `|`, `<` or `>` on, so swarmpy
reports such a command as an error. Docker treats those characters as text, and `#` as the start of a comment.
"""

import re

_SPACE = re.compile(r"[ \t\r\n]*+")
_PART = re.compile(
    r"""(?P<text>`(?:[^`\\]|\\.)*+` | \$\((?:[^)\\]|\\.)*+\) | [^ \t\r\n'"\\;&|<>`$]++ | \$(?!\() | `)
      | '(?P<single>[^']*+)'
      | "(?P<double>(?:[^"\\]|\\.)*+)"
      | (?P<escape>\\.)""",
    re.DOTALL | re.VERBOSE,
)
_ESCAPE = re.compile(r"\\(.)", re.DOTALL)
_ESCAPES = {"n": "\n", "t": "\t"}
_DOCKER_SPACE = re.compile(r"(?:[ \t\r\n]+|#[^\n]*)*+")
_DOCKER_PART = re.compile(r"""([^ \t\r\n'"\\]+)|\\(.)|'([^']*)'|"((?:[^"\\]|\\.)*+)\"""", re.DOTALL)
_NOT_CLOSED = "a quote, backslash or `$(` is not closed; close it, or write the command as a list"


class CommandLine(list[str]):
    """The words of a command string, split as Compose splits it. If `problem` is set, the list is empty.

    The problem is reported only if the command is deployed, and not if another file replaces it.
    """

    def __init__(self, text: str, where: str, path: str) -> None:
        self.text = text
        self.where = where
        self.path = path
        self.problem = ""
        try:
            super().__init__(split_as_compose(text))
        except ValueError as error:
            self.problem = str(error)

    def as_docker(self) -> list[str] | None:
        """Return the words as Docker splits them, or None if Docker cannot parse the string."""
        try:
            return split_as_docker(self.text)
        except ValueError:
            return None


def split_as_compose(text: str) -> list[str]:
    """Split a command line. Raises ValueError, with advice.

    `$(...)` and backticks keep their spaces and quotes. Other parentheses, which Compose refuses, are text.
    """
    words: list[str] = []
    position = 0
    while (gap := _SPACE.match(text, position)) and gap.end() < len(text):
        position = gap.end()
        parts = []
        while match := _PART.match(text, position):
            part = match[match.lastgroup or 0]
            if match.lastgroup in ("double", "escape"):
                part = _ESCAPE.sub(lambda escape: _ESCAPES.get(escape[1], escape[1]), part)
            parts.append(part)
            position = match.end()
        if parts:
            words.append("".join(parts))
        following = text[position : position + 1]
        if following in (";", "&") and not text[position + 1 :].strip():
            break  # nothing is lost
        if following in (";", "&", "|", "<", ">"):
            raise ValueError(
                f"Compose would drop `{following}` and all that follows, as no shell runs the command; to "
                'run one, write [sh, -c, "..."]. If it is part of an argument, put that in quotes'
            )
        if following.strip(" \t\r\n"):
            raise ValueError(_NOT_CLOSED)
    return words


def split_as_docker(text: str) -> list[str]:
    """Split a command line. Unlike in `shlex`, `#` starts a comment only before a word. Raises ValueError."""
    words: list[str] = []
    position = 0
    while (gap := _DOCKER_SPACE.match(text, position)) and gap.end() < len(text):
        position = gap.end()
        parts = []
        while match := _DOCKER_PART.match(text, position):
            part = match[match.lastindex or 0]
            parts.append(_ESCAPE.sub(r"\1", part) if match.lastindex == 4 else part)
            position = match.end()
        if text[position : position + 1] not in " \t\r\n":
            raise ValueError(_NOT_CLOSED)
        words.append("".join(parts))
    return words
