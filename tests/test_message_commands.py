"""Every `swarmpy …` command in a string of the source parses with the real CLI.

A message may name a command without its arguments, or a flag without its value. `a|b` stands for both words.
"""

import ast
import re
from itertools import product

import pytest

from swarmpy.cli.parser import flags, registry
from swarmpy.cli.parser.definitions import ArgumentCountError, Command, FlagError, ParsedArgs
from tests.conventions import ROOT

HOLE = "§"
"""Stands for a value that the message fills in."""
NAMES = "|".join(sorted({*registry.GROUPS, *registry.TOP_LEVEL}, key=len, reverse=True))
QUOTED = re.compile(r"'swarmpy ((?:[^'\n]|'§')*?)'(?![\w§])|`swarmpy ([^`\n]*)`")
UNQUOTED = re.compile(rf"(?m)(?:^\s*|: |\brun )swarmpy ((?:{NAMES})(?: [^\n;]*)?)$")
GLOBAL = Command("swarmpy", "", "", count=(0, -1), flags=registry.GLOBAL_FLAGS, options_first=True)


def strings(tree):
    """Yield the line and text of each string that is no docstring."""
    skipped = {id(node.value) for node in ast.walk(tree) if isinstance(node, ast.Expr)}
    for node in ast.walk(tree):
        if isinstance(node, ast.JoinedStr):
            skipped.update(map(id, node.values))
            yield (
                node.lineno,
                "".join(one.value if isinstance(one, ast.Constant) else HOLE for one in node.values),
            )
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and id(node) not in skipped:
            yield node.lineno, node.value


def commands_in(text):
    found = [single or back for single, back in QUOTED.findall(text)]
    return found + UNQUOTED.findall(QUOTED.sub("", text).replace("\\\n", ""))


def words_of(command):
    """Yield each reading of a command, up to a pipe, a redirection or a comment."""
    filled = re.sub(r"""\$\([^)]*\)|'[^']*'|"[^"]*["]""", HOLE, command)
    words = re.split(r" (?:\| |<|>|&&|#)", filled)[0].split()
    yield from map(list, product(*(word.split("|") for word in words if word not in ("...", "…"))))


def find(words):
    """Return the command and its arguments, or None if a message fills its name in, or names only its group."""
    name, *rest = words
    if name in registry.TOP_LEVEL:
        return registry.load_top_level(name), rest
    if HOLE in name or name in ("help", "COMMAND"):
        return None
    if name not in registry.GROUPS:
        raise LookupError(f"no command {name}")
    group = registry.load_group(name)
    length = 2 if rest and group.subgroup(rest[0]) else 1
    name = " ".join(rest[:length])
    if len(rest) < length or HOLE in name or name.endswith("--help"):
        return None
    if (command := group.find(name)) is None:
        raise LookupError(f"no command {name}")
    return command, rest[length:]


def error_of(words):
    try:
        parsed = flags.parse(GLOBAL, words, ParsedArgs("swarmpy", ""))
        if parsed.args and (found := find(parsed.args)):
            command, rest = found
            parse(command, [word for word in rest if not word.startswith(f"--{HOLE}")])
    except (FlagError, ArgumentCountError, LookupError) as error:
        return str(error)
    return ""


def parse(command, words):
    parsed = ParsedArgs(command.name, "")
    try:
        flags.parse(command, words, parsed)
    except ArgumentCountError:
        certain = [word for word in parsed.args if HOLE not in word]  # a hole may be a flag, or empty
        if 0 <= command.arg_count[1] < len(certain):
            raise
    except FlagError as error:
        if value := re.match(r'invalid argument "(.*)" for "', str(error)):
            if not re.search(rf"{HOLE}|\b[A-Z]+\b", value[1]):
                raise
            shown = re.escape(value[1]).replace(re.escape("***"), r"\S*")  # the error hides passwords
            given = re.compile(rf"(?<!\S)--?[\w-]+[ =]{shown}(?!\S)")
            parse(command, given.sub("", " ".join(words), count=1).split())
        elif not str(error).startswith("flag needs an argument"):
            raise


def errors_in(text):
    for command in commands_in(text):
        for words in words_of(command):
            if error := error_of(words):
                yield f"swarmpy {command}: {error.splitlines()[0]}"


def test_every_command_in_a_message_parses():
    count, errors = 0, []
    for path in sorted((ROOT / "swarmpy").glob("**/*.py")):
        source = path.read_text()
        if path.is_relative_to(ROOT / "swarmpy/sim") or not re.search(r"""['"`\s]swarmpy [a-z{-]""", source):
            continue
        for line, text in strings(ast.parse(source)):
            count += len(commands_in(text))
            errors += (f"{path.relative_to(ROOT)}:{line}: {error}" for error in errors_in(text))
    assert not errors, "\n".join(errors)
    assert count > 500


@pytest.mark.parametrize(
    "text",
    [
        "see 'swarmpy services ls'",
        "see `swarmpy service log §`",
        "run 'swarmpy service scale --force §=2'",
        "run 'swarmpy service promote|undo §'",
        "run 'swarmpy stack rollback --to § --volumes §'",
        "run 'swarmpy service update --replicas many §'",
        "run 'swarmpy stack history shop now'",
        "to undo it: swarmpy stack env undo §",
    ],
)
def test_a_wrong_command_is_found(text):
    assert len(list(errors_in(text))) == 1
