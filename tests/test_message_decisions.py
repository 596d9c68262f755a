"""No decision rests on the wording of a message: code neither searches for a phrase nor compares with one."""

import ast
import re

import pytest

from tests.conventions import ROOT, sources

PHRASE = re.compile(r"[A-Za-z]{2}:? ")
MESSAGE_FIELDS = {"label", "message", "detail", "err", "summary"}
OTHER_PROGRAMS = {"adapters", "adapter", "lab", "sim"}
"""These packages read the output of other programs, or check ours as a user would."""
EXEMPT = {
    "model/status_text.py": "translates stored messages",
    "client/errors.py": "translates the errors of Docker's API",
}
ALLOWED = {
    # The words of other programs and libraries
    "GNU tar", "the following arguments are required", "unrecognized arguments", "is required", "not allowed",
    "nesting depth", "SSL protocol", "buildx component is missing", "exec format error", "bad day-of-month",
    # Keywords and names of values
    "table ", "FROM ", "COPY ", "ADD ", "PRIVATE KEY", "replicated job", "global job", "no file", "working directory",
    # Verbs before which a message gets its subject
    "is ", "has ", "already has ", "does not ", "lacks ", "reports ",
}  # fmt: skip


def operands(node):
    if isinstance(node, ast.Compare):
        found = [node.left, *node.comparators]
    elif isinstance(node, ast.Call) and getattr(node.func, "attr", "") in ("startswith", "endswith"):
        found = [node.func.value, *node.args]
    else:
        return []
    return [item for operand in found for item in getattr(operand, "elts", [operand])]


def phrases_tested(source):
    """Yield the literals that are tested for: those of several words, and any in a message's field."""
    for node in ast.walk(ast.parse(source)):
        if not (found := operands(node)):
            continue
        is_message = any(getattr(item, "attr", "") in MESSAGE_FIELDS for item in found)
        texts = [
            item.value for item in found if isinstance(item, ast.Constant) and isinstance(item.value, str)
        ]
        yield from (text for text in texts if PHRASE.search(text) or (text and is_message))
        yield from searched_constants(node)


def searched_constants(node):
    """Yield the named constants that a message's field is searched for."""
    if isinstance(node, ast.Compare) and isinstance(node.ops[0], ast.In | ast.NotIn):
        message, needle = node.comparators[0], node.left
    elif isinstance(node, ast.Call) and getattr(node.func, "attr", "") in ("startswith", "endswith"):
        message, needle = node.func.value, node.args[0]
    else:
        return
    name = getattr(needle, "id", "") or getattr(needle, "attr", "")
    if getattr(message, "attr", "") in MESSAGE_FIELDS and name.isupper():
        yield name


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ('row["label"].startswith("Would stay down")', ["Would stay down"]),
        ('"not a manager" in str(error)', ["not a manager"]),
        ('status.label in ("Failing", "")', ["Failing"]),
        ("MISSING_SOURCE in task.status.err", ["MISSING_SOURCE"]),
        ("update.message.startswith(texts.PAUSED)", ["PAUSED"]),
        ('error.reason == "no-leader"', []),
    ],
)
def test_phrases_are_recognized(source, expected):
    assert list(phrases_tested(source)) == expected


def test_no_decision_rests_on_a_phrase():
    found = {}
    for path in sources("swarmpy"):
        name = path.relative_to(ROOT / "swarmpy")
        if OTHER_PROGRAMS.isdisjoint(name.with_suffix("").parts) and str(name) not in EXEMPT:
            found |= {text: str(name) for text in phrases_tested(path.read_text()) if text not in ALLOWED}
    assert found == {}, "decide by a typed reason; see CONTRIBUTING.md"
