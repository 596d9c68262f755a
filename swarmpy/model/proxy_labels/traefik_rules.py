"""Parses the rule of a Traefik router, in the syntax of version 2 or 3, into alternatives."""

import re
from typing import NamedTuple

MAX_LENGTH = 10_000
MAX_DEPTH = 20
MAX_TERMS = 200
_TOKEN = re.compile(r"""\s*(`[^`]*`|"[^"\\\n]*"|[A-Za-z]+|&&|\|\||[(),!])""")


class Term(NamedTuple):
    """Conditions that must all hold. `others` names the matchers beside one host and one path."""

    host: str = ""
    path: str = ""
    is_exact: bool = False
    others: tuple[str, ...] = ()


def parse(rule: str) -> list[Term]:
    """Return the terms of which a request must match one. Raises ValueError."""
    if len(rule) > MAX_LENGTH:
        raise ValueError("it is too long")
    tokens = []
    position = 0
    while token := _TOKEN.match(rule, position):
        tokens.append(token[1])
        position = token.end()
    parser = _Parser(tokens)
    terms = parser.either(0)
    if rule[position:].strip() or not parser.take(""):
        raise ValueError("it has unexpected text")
    return terms


class _Parser:
    """Recursive descent. `&&` binds more tightly than `||`."""

    def __init__(self, tokens: list[str]) -> None:
        self._stack = ["", *reversed(tokens)]

    def take(self, token: str) -> bool:
        is_next = self._stack[-1:] == [token]
        if is_next:
            self._stack.pop()
        return is_next

    def _next(self, pattern: str) -> str:
        if not re.fullmatch(pattern, self._stack[-1], re.DOTALL):
            raise ValueError("it has unexpected text")
        return self._stack.pop()

    def either(self, depth: int) -> list[Term]:
        terms = self._both(depth)
        while self.take("||"):
            terms = _limited(terms + self._both(depth))
        return terms

    def _both(self, depth: int) -> list[Term]:
        terms = self._operand(depth)
        while self.take("&&"):
            right = self._operand(depth)
            terms = _limited([_joined(one, other) for one in terms for other in right])
        return terms

    def _operand(self, depth: int) -> list[Term]:
        if depth > MAX_DEPTH:
            raise ValueError("it is nested too deeply")
        if self.take("!"):
            name = next(filter(str.isalpha, reversed(self._stack)), "")
            self._operand(depth + 1)
            return [Term(others=(f"!{name}",))]
        terms = self.either(depth + 1) if self.take("(") else self._matcher()
        self._next(r"\)")
        return terms

    def _matcher(self) -> list[Term]:
        name = self._next("[A-Za-z]+")
        self._next(r"\(")
        values = [self._next('[`"].+.')[1:-1]]
        while self.take(","):
            values.append(self._next('[`"].+.')[1:-1])
        if name.lower() in ("host", "hostheader"):
            return _limited([Term(host=value) for value in values])
        if name.lower() in ("path", "pathprefix"):
            return _limited([Term(path=value, is_exact=name.lower() == "path") for value in values])
        return [Term(others=(name,))]


def _joined(one: Term, other: Term) -> Term:
    others = one.others + other.others
    if one.host and other.host and one.host != other.host:
        others += ("Host",)
    if one.path and other.path:
        others += ("PathPrefix",)
    with_path = one if one.path else other
    return with_path._replace(host=one.host or other.host, others=tuple(dict.fromkeys(others)))


def _limited(terms: list[Term]) -> list[Term]:
    if len(terms) > MAX_TERMS:
        raise ValueError("it has too many alternatives")
    return terms
