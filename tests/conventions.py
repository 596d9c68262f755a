"""Project conventions that no linter checks, one function per rule. Used by tests/test_conventions.py.

python -m tests.conventions     prints one line per violation
"""

import ast
import importlib.util
import io
import re
import sys
import tokenize
from collections.abc import Iterator
from pathlib import Path

from tests import plain_statements, process_starts, syntax

ROOT = Path(__file__).resolve().parent.parent
FUNCTION_LINES = 60
REAL_CLOCK_PACKAGES = ("adapters", "adapter", "lab", "cli", "client", "api", "sim")
"""Packages and roles of features that may use the real clock and randomness, and the simulator, which provides its own."""
BANNED_CALLS = re.compile(
    r"\b(time\.time|time\.time_ns|time\.monotonic|random\.(?!Random\b)\w+|uuid\.uuid4|datetime\.now|datetime\.utcnow)\("
)
TODO = re.compile(r"\b(TODO|FIXME|XXX)\b")
SUPPRESSION = re.compile(r"#\s*(?:noqa|type:\s*ignore|nosec|pragma)[^#]*")
SUPPRESSION_WITH_REASON = re.compile(
    r"#\s*(?:noqa(?::\s*[A-Z]+[0-9]+(?:,\s*[A-Z]+[0-9]+)*)?|type:\s*ignore(?:\[[\w,\s-]+\])?)\s+\S"
)
RELEASE = re.compile(
    r"(?<![\w.])0\.[1-9]\d*\.0(?!\.?\d)|\b(?:swarmpy|[Vv]ersion|[Rr]elease) 0\.[1-9]\d*(?!\.?\d)"
)
MAY_NAME_RELEASES = ("migrations/", "plan/levels.py", "host/versions.py", "__init__.py")


def sources(*folders: str) -> list[Path]:
    """Return all Python files below `folders`."""
    return sorted(path for directory in folders for path in (ROOT / directory).rglob("*.py"))


def _where(path: Path, line: int = 0) -> str:
    name = path.relative_to(ROOT).as_posix()
    return f"{name}:{line}" if line else name


def function_lengths(path: Path, text: str) -> Iterator[str]:
    """Report functions longer than `FUNCTION_LINES`."""
    for node in syntax.nodes(text):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.end_lineno is not None:
            size = node.end_lineno - node.lineno + 1
            if size > FUNCTION_LINES:
                where = _where(path, node.lineno)
                yield f"{where} {node.name} has {size} lines (limit {FUNCTION_LINES})"


def module_docstrings(path: Path, text: str) -> Iterator[str]:
    """Report modules without a docstring."""
    if not ast.get_docstring(syntax.nodes(text)[0]):
        yield f"{_where(path)} has no module docstring"


def comments(path: Path, text: str) -> Iterator[str]:
    """Report TODO comments, and suppressions without a reason."""
    if not TODO.search(text) and not SUPPRESSION.search(text):
        return
    for token in tokenize.generate_tokens(io.StringIO(text).readline):
        if token.type != tokenize.COMMENT:
            continue
        if TODO.search(token.string):
            yield f"{_where(path, token.start[0])} has a TODO comment: {token.string}"
        if SUPPRESSION.search(token.string) and not SUPPRESSION_WITH_REASON.search(token.string):
            yield f"{_where(path, token.start[0])} suppresses a check without a reason"


def banned_calls(path: Path, text: str) -> Iterator[str]:
    """Report pickle imports, and use of the real clock or randomness in simulated code."""
    parts = path.relative_to(ROOT / "swarmpy").with_suffix("").parts
    package = parts[2] if parts[0] == "features" and len(parts) > 2 else parts[0]
    for number, line in enumerate(text.splitlines(), 1):
        if re.match(r"\s*(import|from) (pickle|marshal|shelve)\b", line):
            yield f"{_where(path, number)} imports {line.split()[1]}: unsafe on untrusted input"
        if package not in REAL_CLOCK_PACKAGES and BANNED_CALLS.search(line):
            yield f"{_where(path, number)} uses the real clock or randomness: use a port"


def references(path: Path, text: str) -> Iterator[str]:
    """Report references to files that do not exist relative to the module, the package or the repository
    root.
    """
    for found in re.finditer(r"(?<![\w*/\"])((?:\w+/)*\w+\.py)\b", text):
        if not any((place / found[1]).exists() for place in (path.parent, ROOT / "swarmpy", ROOT)):
            line = text.count("\n", 0, found.start()) + 1
            yield f"{_where(path, line)} refers to {found[1]}, which does not exist"


def dense_expressions(path: Path, text: str) -> Iterator[str]:
    """Report expressions that should be plain statements."""
    for line, complaint in plain_statements.violations(text):
        yield f"{_where(path, line)} {complaint}"


def child_priorities(path: Path, text: str) -> Iterator[str]:
    """Report the daemon's modules that start a process without choosing its priority."""
    name = path.relative_to(ROOT / "swarmpy")
    if process_starts.OUTSIDE_THE_DAEMON & set(name.parts) or str(name) in process_starts.OWN_STARTS:
        return
    if process_starts.starts_processes(text):
        yield f"{_where(path)} starts a process: use children.start, or list it in tests/process_starts.py"


def imported_test_modules(source: str, package: str) -> Iterator[tuple[int, str]]:
    """Yield the line and the name of each `test_*.py` that `source`, a module of `package`, imports."""
    if not re.search(r"(?<!def )\btest_", source):
        return
    for node in syntax.nodes(source):
        if isinstance(node, ast.Import):
            names = [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            parent = importlib.util.resolve_name("." * node.level + (node.module or ""), package)
            names = [parent, *(f"{parent}.{alias.name}" for alias in node.names)]
        else:
            continue
        for name in names:
            path = ROOT.joinpath(*name.split(".")).with_suffix(".py")
            if path.name.startswith("test_") and path.exists():
                yield node.lineno, name


def imports_between_tests(path: Path, text: str) -> Iterator[str]:
    """Report files under tests/ that import a test module."""
    package = ".".join(path.relative_to(ROOT).parent.parts)
    for line, name in imported_test_modules(text, package):
        yield f"{_where(path, line)} imports {name}: move what they share to a module named for it"


def named_releases(text: str) -> Iterator[int]:
    """Yield the number of each line that names a release of swarmpy."""
    for number, line in enumerate(text.splitlines(), 1):
        if "0." in line and RELEASE.search(line):
            yield number


def release_names(path: Path, text: str) -> Iterator[str]:
    """Report modules that name a release, which is a sign that they know an old format."""
    if not path.relative_to(ROOT / "swarmpy").as_posix().startswith(MAY_NAME_RELEASES):
        for line in named_releases(text):
            yield f"{_where(path, line)} names a release: convert its data in swarmpy/migrations"


RULES = {
    "swarmpy": (
        function_lengths,
        module_docstrings,
        comments,
        banned_calls,
        references,
        dense_expressions,
        child_priorities,
        release_names,
    ),
    "tests": (imports_between_tests,),
}
"""By folder, the rules for each of its Python files."""


def violations(folder: str) -> Iterator[str]:
    """Yield the violations of a folder's rules, file by file, so that each is parsed once."""
    for path in sources(folder):
        text = path.read_text()
        for rule in RULES[folder]:
            yield from rule(path, text)


if __name__ == "__main__":
    found = [complaint for folder in RULES for complaint in violations(folder)]
    print("\n".join(found))
    sys.exit(bool(found))
