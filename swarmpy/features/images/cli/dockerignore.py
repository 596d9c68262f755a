"""`.dockerignore`: selects the files of a build context as BuildKit does, for either builder.

The Docker SDK has a matcher too, but it ignores case, and reads `**` and exceptions differently.
"""

import os
import posixpath
import re
import warnings
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

_CLASS_MEMBER = r"(?:\\.|[^]\\-])"
_TOKEN = re.compile(rf"\*\*/?|\\.|\[\^?+(?:{_CLASS_MEMBER}(?:-{_CLASS_MEMBER})?)++]|.", re.DOTALL)
_SPECIAL = frozenset("*?[]^\\")
_WILDCARDS = {"*": "[^/]*", "?": "[^/]", "**": "(?:.*/)?", "**/": "(?:.*/)?"}


@dataclass(frozen=True, slots=True)
class Rule:
    """A pattern. An `exception`, written with `!`, brings back what earlier rules left out."""

    pattern: str
    exception: bool
    expression: re.Pattern[str]

    def reaches_into(self, directory: str) -> bool:
        """Return whether the rule may bring back something in an ignored directory."""
        if not self.exception:
            return False
        fixed = self.pattern.removesuffix("/**").removesuffix("/*")
        return f"{fixed}/".startswith(f"{directory}/") or not _SPECIAL.isdisjoint(fixed)


def file_for(context: str, dockerfile: str) -> str:
    """Return the path of the Dockerfile's own `.dockerignore` if there is one, or else of the context's."""
    own = f"{dockerfile}.dockerignore"
    return own if dockerfile and os.path.isfile(own) else f"{context}/.dockerignore"


def parse(text: str) -> list[Rule]:
    """Return the rules of a `.dockerignore` file. Raises ValueError for a malformed pattern."""
    rules = []
    for number, line in enumerate(text.split("\n"), 1):
        if line.startswith("#") or not (pattern := line.strip()):
            continue
        prefix, path = ("!", pattern[1:].strip()) if pattern.startswith("!") else ("", pattern)
        path = path and (posixpath.normpath(path).lstrip("/") or "/")
        pattern = posixpath.normpath(f"{prefix}{path}".strip())  # Docker cleans twice, so `./!a` is `!a`
        exception = pattern.startswith("!")
        pattern = pattern.removeprefix("!")
        try:
            if not pattern:
                raise ValueError("`!` must be followed by a path in the context")
            rules.append(Rule(pattern, exception, _compile(pattern)))
        except (ValueError, re.error) as error:
            raise ValueError(f"line {number} of .dockerignore, {line.strip()[:80]!r}: {error}") from None
    return rules


def exception_for(path: str) -> Rule:
    """Return a rule that keeps one file, whatever characters its name has."""
    return Rule(path, True, re.compile(re.escape(path)))


def _compile(pattern: str) -> re.Pattern[str]:
    tokens = _TOKEN.findall(pattern)
    if "[" in tokens or "\\" in tokens:
        raise ValueError("it has a malformed `[...]` or ends in `\\`; escape such a character with `\\`")
    parts = list(map(_translate, tokens))
    # `**` stands for whole directories, except at the end, and at the start of an otherwise literal pattern.
    if tokens[-1] == "**":
        parts[-1] = ".*"
    elif tokens[0] == "**" and set("*?[]\\").isdisjoint(pattern[2:]):
        parts[0] = ".*"
    with warnings.catch_warnings(action="ignore"):  # of classes such as `[[a]`, which Python may redefine
        return re.compile("".join(parts), re.DOTALL)


def _translate(token: str) -> str:
    if token.startswith("["):
        return token
    return _WILDCARDS.get(token) or re.escape(token[-1])


def select(root: str, rules: Sequence[Rule]) -> Iterator[str]:
    """Yield the relative paths below `root` that belong to the context, in order. Raises OSError."""
    return _walk(root, "", rules, frozenset())


def _walk(root: str, prefix: str, rules: Sequence[Rule], inherited: frozenset[int]) -> Iterator[str]:
    """Yield the paths below `prefix` that the rules do not ignore.

    `inherited` has the indexes of the rules that matched a parent directory, and so all that is in it.
    """
    with os.scandir(os.path.join(root, prefix)) as listing:
        entries = sorted(listing, key=lambda entry: entry.name)
    for entry in entries:
        path = prefix + entry.name
        ignored = False
        matched = set(inherited)
        for index, rule in enumerate(rules):
            if index in inherited or (rule.exception == ignored and rule.expression.fullmatch(path)):
                ignored = not rule.exception
                matched.add(index)
        if not ignored:
            yield path
        if not entry.is_dir(follow_symlinks=False):
            continue
        if not ignored:
            yield from _walk(root, f"{path}/", rules, frozenset(matched))
        elif any(rule.reaches_into(path) for rule in rules) and os.access(entry, os.R_OK | os.X_OK):
            members = _walk(root, f"{path}/", rules, frozenset(matched))
            if first := next(members, ""):  # an ignored directory is sent only as a parent
                yield from (path, first)
                yield from members
