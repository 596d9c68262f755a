"""The files on which a test's result depends: the product, the test's own code, and what that code names."""

import ast
import hashlib
import os
import re
import subprocess
import tempfile
from collections.abc import Iterable, Iterator
from fnmatch import fnmatch
from pathlib import Path, PurePosixPath

DOCUMENTATION = ("docs/*", "README.md", "CHANGELOG.md", "CONTRIBUTING.md", "mkdocs.yml", ".github/*")
"""These count only for a test that names them."""


class Tree:
    """The working tree at one moment, with uncommitted changes but without ignored files."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._hashes = _hash_files(root)
        self._documentation = self.matching(DOCUMENTATION)
        self._modules = {path for path in self._hashes if self._is_test_module(path)}
        self._references: dict[str, set[str]] = {}
        self._product = self._digest(self._hashes.keys() - self._documentation - self._modules)

    def matching(self, patterns: Iterable[str]) -> set[str]:
        """Return the files that match one of the patterns, in which * also matches slashes."""
        return {path for pattern in patterns for path in self._hashes if fnmatch(path, pattern)}

    def fingerprint(self, paths: Iterable[str], *, with_documentation: bool) -> str:
        """Return a digest of the product, the tests' data files, these files and all that they refer to."""
        found = set[str]()
        pending = list(self._hashes.keys() & paths)
        while pending:
            path = pending.pop()
            if path in found:
                continue
            found.add(path)
            if path in self._modules:
                pending += self._references_of(path)
        if not with_documentation:
            found -= self._documentation
        return self._product + self._digest(found)

    def _digest(self, paths: Iterable[str]) -> str:
        listing = "".join(f"{self._hashes[path]} {path}\n" for path in sorted(paths))
        return hashlib.sha256(listing.encode()).hexdigest()[:16]

    def _is_test_module(self, path: str) -> bool:
        """Python files outside the package `tests`, such as those of a sample project, are data."""
        packages = PurePosixPath(path).parents[:-1]
        return fnmatch(path, "tests/*.py") and all(f"{one}/__init__.py" in self._hashes for one in packages)

    def _references_of(self, path: str) -> set[str]:
        if path not in self._references:
            found = set()
            for package in PurePosixPath(path).parents:
                found |= {f"{package}/__init__.py", f"{package}/conftest.py"}
            for name in _names((self._root / path).read_text()):
                found |= self._resolve(name, PurePosixPath(path).parent)
            self._references[path] = found & self._hashes.keys()
        return self._references[path]

    def _resolve(self, name: str, directory: PurePosixPath) -> set[str]:
        """Return the files that an import or a string may mean. They need not exist."""
        if name.endswith(".md"):
            return {path for path in self._documentation if fnmatch(path, f"*{name}")}
        if name.endswith(".py"):
            return {name, f"{directory}/{name}"}
        found = {name}
        for module in re.findall(r"\btests(?:\.\w+)+", name):
            base = module.replace(".", "/")
            found |= {f"{base}.py", f"{base}/__init__.py", f"{base}/__main__.py"}
        return found


def _names(source: str) -> Iterator[str]:
    """Yield a module's imports and strings, except its docstrings."""
    docstrings = set()
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Expr(value):
                docstrings.add(value)
            case ast.Import(names):
                yield from (alias.name for alias in names)
            case ast.ImportFrom(str(module), names):
                yield f"{module.replace('.', '/')}.py"
                yield f"{module.replace('.', '/')}/__init__.py"
                yield from (f"{module}.{alias.name}" for alias in names)
            case ast.Constant(str(text)) if node not in docstrings:
                yield text


def _hash_files(root: Path) -> dict[str, str]:
    """Return git's mode and hash of each file, by path."""
    with tempfile.TemporaryDirectory() as directory:
        env = os.environ | {"GIT_INDEX_FILE": f"{directory}/index"}
        subprocess.run(["git", "add", "--all"], cwd=root, env=env, check=True)
        listing = subprocess.check_output(["git", "ls-files", "--stage", "-z"], cwd=root, env=env, text=True)
    entries = (line.split("\t", 1) for line in listing.split("\0")[:-1])
    return {path: entry for entry, path in entries}
