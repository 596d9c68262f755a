"""The recursive descent parser. Like Go's, it rejects undefined functions and variables."""

from collections import ChainMap, deque
from collections.abc import Collection
from contextlib import suppress

from swarmpy.gotemplate.errors import TemplateError
from swarmpy.gotemplate.lexer import Token, tokenize, unquote
from swarmpy.gotemplate.nodes import (
    ROOT_SLOT,
    Access,
    Conditional,
    Constant,
    Function,
    Include,
    Jump,
    Node,
    Operand,
    Pipeline,
    Range,
    Tree,
)
from swarmpy.gotemplate.values import to_bytes

MAX_DEPTH = 50
"""The nesting limit for blocks and, separately, for parentheses. It bounds the use of Python's stack."""
_MAX_NUMBER_LENGTH = 100
_CONSTANTS = {"true": True, "false": False, "nil": None}


def parse(text: str, functions: Collection[str]) -> Tree:
    """Parse a template that may call the named functions. Raises TemplateError."""
    parser = _Parser(text, functions)
    try:
        body, terminator = parser.block()
        if terminator != "eof":
            raise TemplateError(f"unexpected {{{{{terminator}}}}}")
    except TemplateError as error:
        error.locate(text, parser.offset)
        raise
    return Tree(text, body, parser.definitions, parser.reassigned)


class _Parser:
    def __init__(self, text: str, functions: Collection[str]) -> None:
        self.offset = 0
        """Where the current action starts."""
        self.definitions: dict[str, list[Node]] = {}
        self.reassigned: set[int] = set()
        self._tokens = tokenize(text)
        self._lookahead: deque[Token] = deque()
        self._functions = functions
        self._scope = ChainMap({"$": ROOT_SLOT})
        self._last_slot = ROOT_SLOT
        self._blocks = self._parentheses = self._loops = 0

    def _peek(self, ahead: int = 0) -> Token:
        while len(self._lookahead) <= ahead:
            self._lookahead.append(next(self._tokens))
        return self._lookahead[ahead]

    def _next(self) -> Token:
        return self._lookahead.popleft() if self._lookahead else next(self._tokens)

    def _accept(self, *texts: str) -> str:
        """Consume and return the next token if it is one of `texts`; otherwise return ""."""
        return self._next().text if self._peek().text in texts else ""

    def _close(self) -> None:
        if (token := self._next()).kind != "close":
            raise _unexpected(token)

    def block(self) -> tuple[list[Node], str]:
        """Parse nodes up to a terminator, which is also returned: "end", "else" or "eof"."""
        body: list[Node] = []
        while (token := self._next()).kind != "eof":
            if token.kind == "text":
                body.append(token.text)
                continue
            self.offset = token.offset
            if terminator := self._accept("end", "else"):
                return body, terminator
            if (node := self._action()) is not None:
                body.append(node)
        return body, "eof"

    def _nested_block(self) -> tuple[list[Node], str]:
        self._blocks += 1
        if self._blocks > MAX_DEPTH:
            raise TemplateError(f"blocks are nested more than {MAX_DEPTH} deep")
        self._scope = self._scope.new_child()
        result = self.block()
        self._scope = self._scope.parents
        self._blocks -= 1
        return result

    def _end(self, terminator: str) -> None:
        if terminator != "end":
            found = "EOF" if terminator == "eof" else "{{else}}"
            raise TemplateError(f"unexpected {found}: expected {{{{end}}}}")
        self._close()

    def _action(self) -> Node | None:
        if self._peek().kind == "comment":
            self._next()
            self._close()
            return None
        if keyword := self._accept("if", "with", "range"):
            self._scope = self._scope.new_child()
            node = self._range() if keyword == "range" else self._conditional(keyword)
            self._scope = self._scope.parents
            return node
        if keyword := self._accept("define", "template", "block"):
            return self._named_template(keyword)
        if keyword := self._accept("break", "continue"):
            if not self._loops:
                raise TemplateError(f"{{{{{keyword}}}}} outside {{{{range}}}}")
            self._close()
            return Jump(keyword)
        return self._closed_pipeline()

    def _conditional(self, keyword: str) -> Conditional:
        clauses = []
        while True:
            condition = self._closed_pipeline()
            body, terminator = self._nested_block()
            clauses.append((keyword, condition, body))
            if terminator != "else" or not (keyword := self._accept("if", "with")):
                return Conditional(clauses, self._else(terminator))

    def _range(self) -> Range:
        pipeline = self._closed_pipeline(max_variables=2)
        self._loops += 1
        body, terminator = self._nested_block()
        self._loops -= 1
        if terminator == "else" and self._accept("if"):
            self._blocks += 1
            otherwise: list[Node] = [self._conditional("if")]
            self._blocks -= 1
            return Range(pipeline, body, otherwise)
        return Range(pipeline, body, self._else(terminator))

    def _else(self, terminator: str) -> list[Node]:
        """Parse the optional `else` block and the `end`."""
        body: list[Node] = []
        if terminator == "else":
            self._close()
            body, terminator = self._nested_block()
        self._end(terminator)
        return body

    def _named_template(self, keyword: str) -> Include | None:
        token = self._next()
        if token.kind != "string" or (keyword == "define" and self._blocks):
            raise _unexpected(token)
        name = unquote(token.text)
        if keyword == "define" or (keyword == "template" and self._peek().kind == "close"):
            self._close()
            argument = Pipeline([[Constant(None)]], [], self.offset)
        else:
            argument = self._closed_pipeline()
        if keyword != "template":
            if name in self.definitions:
                raise TemplateError(f"multiple definition of template {name!r}")
            outer = self._scope, self._loops
            self._scope = ChainMap({"$": ROOT_SLOT})
            self._loops = 0
            self.definitions[name], terminator = self._nested_block()
            self._scope, self._loops = outer
            self._end(terminator)
        return None if keyword == "define" else Include(name, argument)

    def _closed_pipeline(self, max_variables: int = 1) -> Pipeline:
        pipeline = self._pipeline(max_variables)
        self._close()
        return pipeline

    def _pipeline(self, max_variables: int = 1) -> Pipeline:
        names = []
        operator = ""
        while not operator and self._peek().kind == "variable" and self._peek(1).text in (",", ":=", "="):
            names.append(self._next().text)
            operator = self._next().text.strip(",")
        if len(names) > max_variables:
            raise TemplateError("too many declarations: only range sets two variables")
        if names and (not operator or "." in "".join(names)):
            raise TemplateError("invalid variable declaration")
        commands = [self._command()]
        while self._accept("|"):
            commands.append(self._command(piped=True))
        if operator == ":=":
            for name in names:
                self._last_slot += 1
                self._scope[name] = self._last_slot
        slots = [self._slot(name) for name in names]
        if operator == "=":
            self.reassigned.update(slots)
        return Pipeline(commands, slots, self.offset)

    def _command(self, *, piped: bool = False) -> list[Operand]:
        operands = []
        while self._peek().kind != "close" and self._peek().text not in ("|", ")"):
            operands.append(self._operand())
        if not operands:
            raise TemplateError("missing value for command")
        if isinstance(operands[0], Constant) and (piped or len(operands) > 1):
            raise TemplateError("can't give argument to non-function")
        return operands

    def _operand(self) -> Operand:
        token = self._next()
        if token.kind in ("field", "variable"):
            variable, *fields = token.text.rstrip(".").split(".")
            return Access(self._slot(variable) if variable else None, tuple(fields))
        if token.text == "(":
            return self._parenthesized()
        if token.kind != "name":
            return Constant(_literal(token))
        if token.text in _CONSTANTS:
            return Constant(_CONSTANTS[token.text])
        if token.text not in self._functions:
            known = ", ".join(sorted(self._functions))
            raise TemplateError(f'function "{token.text}" not defined (known: {known})')
        return Function(token.text)

    def _parenthesized(self) -> Access:
        self._parentheses += 1
        if self._parentheses > MAX_DEPTH:
            raise TemplateError(f"parentheses are nested more than {MAX_DEPTH} deep")
        pipeline = self._pipeline()
        if not self._accept(")"):
            raise TemplateError("unclosed left paren")
        self._parentheses -= 1
        fields = self._next().text.split(".")[1:] if self._peek().kind == "chain" else []
        return Access(pipeline, tuple(fields))

    def _slot(self, name: str) -> int:
        if name not in self._scope:
            raise TemplateError(f'undefined variable "{name}"')
        return self._scope[name]


def _literal(token: Token) -> str | int | float:
    text = token.text
    if token.kind == "string":
        return unquote(text)
    if token.kind == "char":
        character = unquote(text)
        if len(character) == 1:
            return to_bytes(character)[0] if "\udc80" <= character <= "\udcff" else ord(character)
    if token.kind != "number":
        raise _unexpected(token)
    if len(text) <= _MAX_NUMBER_LENGTH:
        with suppress(ValueError):
            if any(letter in text for letter in "xXoObB"):
                return int(text, 0)
            return float(text) if any(letter in text for letter in ".eE") else int(text)
    raise TemplateError(f"bad number syntax: {text[:32]}")


def _unexpected(token: Token) -> TemplateError:
    return TemplateError(f"unexpected {token.text[:32]!r} in action")
