"""Variable substitution in one pass: `$V`, `${V}`, the operators `-`, `?` and `+`, nesting, and `$$`."""

import re
from dataclasses import replace

from swarmpy.compose.context import Context, VariableUse
from swarmpy.compose.errors import ComposeError

MAX_NESTING = 32
_NAME = r"[A-Za-z_][A-Za-z0-9_]*"
_TOKEN = re.compile(rf"\$\$|\$(?P<bare>{_NAME})|\$\{{(?:(?P<name>{_NAME})(?P<operator>\}}|:?[-+?]))?|[{{}}]")


def interpolate(text: str, where: str, context: Context, path: str = "") -> str:
    """Substitute the context's variables in `text`. Messages never show the text, which may be secret."""
    if "$" not in text:
        return text
    expansion = _Expansion(text, where, context, path)
    result = expansion.expand(0, True)
    context.uses += (replace(use, path=path, text=result, source=text) for use in expansion.uses)
    return result


def unset_warning(name: str) -> str:
    """Return the warning, without its location, about a variable that has neither a value nor a default."""
    return f"variable {name} is not set; using an empty string"


class _Expansion:
    """A recursive descent parser over one value."""

    def __init__(self, text: str, where: str, context: Context, path: str) -> None:
        self.path = path
        self.text = text
        self.where = where
        self.context = context
        self.position = 0
        self.uses: list[VariableUse] = []

    def _note(self, name: str, value: str | None, default: str | None = None) -> None:
        use = VariableUse(
            name,
            self.where,
            is_set=value is not None,
            has_effect=bool(value) and value != default,
            has_default=default is not None,
            default=default or "",
        )
        self.uses.append(use)

    def expand(self, depth: int, used: bool) -> str:
        """Expand to the end, or to the closing brace if nested. An operand that is not `used` is skipped."""
        if depth > MAX_NESTING:
            raise ComposeError(
                self.where, f"variables are nested more than {MAX_NESTING} deep; simplify them"
            )
        parts: list[str] = []
        braces = 0
        while match := _TOKEN.search(self.text, self.position):
            parts.append(self.text[self.position : match.start()])
            self.position = match.end()
            if match[0] == "}" and depth and not braces:
                return "".join(parts)
            if match[0] in ("{", "}", "$$"):
                braces += {"{": 1, "}": -1, "$$": 0}[match[0]]
                parts.append(match[0][0])
            else:
                parts.append(self._variable(match, depth, used))
                self.context.budget.spend(self.where, 1, len(parts[-1]))
        if depth:
            raise ComposeError(self.where, "`${` is not closed; add `}`, or write `$$` for a literal `$`")
        return "".join(parts) + self.text[self.position :]

    def _variable(self, match: re.Match[str], depth: int, used: bool) -> str:
        name = match["bare"] or match["name"]
        operator = match["operator"] or "}"
        if not name:
            raise ComposeError(
                self.where,
                "invalid variable reference; write ${NAME} or ${NAME:-default}, or `$$` for a literal `$`",
            )
        has_default = operator[-1] == "-"
        value = self.context.lookup(name, self.where, has_default=has_default) if used else None
        if operator == "}":
            if value is None and used:
                self.context.warn(self.where, unset_warning(name))
                self.context.problems.unset[self.where] = name
            if used:
                self._note(name, value)
            return (value or "") if used else ""
        present = bool(value) if operator[0] == ":" else value is not None
        operand = self.expand(depth + 1, used and present == (operator[-1] == "+"))
        if not used:
            return ""
        self._note(name, value, operand if has_default else "")
        if operator[-1] == "+":
            return operand if present else ""
        if not present and operator[-1] == "?":
            reason = f": {operand[:200]}" if operand else ""
            return self.context.problems.stand_in(name, reason, self.where, self.path)
        return (value or "") if present else operand
