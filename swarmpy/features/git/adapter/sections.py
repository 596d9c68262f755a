"""Checks a commit's `build` sections, and hashes the files that they read. It runs in the sandbox."""

import hashlib
import os
import posixpath
import re
import stat
from collections import defaultdict
from collections.abc import Iterable
from fnmatch import fnmatchcase
from pathlib import Path

from swarmpy.compose import ComposeError
from swarmpy.compose.build import Build
from swarmpy.compose.context import Context
from swarmpy.features.git.adapter import placeholders
from swarmpy.features.git.plan.builds import Section
from swarmpy.features.git.plan.dockerfile import BUILD_ELSEWHERE
from swarmpy.features.images.cli import dockerignore
from swarmpy.features.images.plan import instructions
from swarmpy.model.streams.builds import RESERVED_ARGUMENTS

MAX_SECRETS = 100
MAX_SECRET_BYTES = 256 << 10
"""The maximum total size of one build's secrets."""
_SECRET_ID = re.compile(r"[\w./-]+", re.ASCII)


def check_section(build: Build, warnings: list[str]) -> Section:
    """Return what the leader needs to know of a section. Raises ComposeError and OSError."""
    _check_keys(build)
    rules = ignore_rules(build)
    placeholders.check_context(build.context, rules, build.where)
    if build.cache_from or build.cache_to:
        warnings.append(f"{build.where}: cache_from and cache_to are ignored: the node's own cache is used")
    if reserved := [name for name in build.args if name.startswith(RESERVED_ARGUMENTS)]:
        warnings.append(
            f"{build.where}: a commit cannot configure BuildKit: ignoring {', '.join(reserved)[:200]}"
        )
    text = build.dockerfile_inline or _read(build.dockerfile)
    try:
        stages = instructions.context_paths(text)
    except ValueError as error:
        raise ComposeError(build.where, f"cannot use the Dockerfile: {error}") from None
    digests = ContextDigests(build.context, dockerignore.select(build.context, rules))
    return Section(
        names=(build.image, *build.tags),
        where=build.where,
        dockerfile=text,
        target=build.target,
        platform="".join(build.platforms),
        arguments={name: value for name, value in build.args.items() if name not in reserved},
        labels=build.labels,
        extra_hosts=build.extra_hosts,
        offline=build.network == "none",
        no_cache=build.no_cache or bool(build.no_cache_filter),
        shm_size=build.shm_size,
        secrets=_secrets(build),
        files=tuple(map(digests.of, stages)),
    )


def ignore_rules(build: Build) -> list[dockerignore.Rule]:
    """Return the rules of the build's `.dockerignore`."""
    path = dockerignore.file_for(build.context, build.dockerfile)
    return dockerignore.parse(_read(path) if os.path.isfile(path) else "")


def _check_keys(build: Build) -> None:
    refused = {
        "build.ssh": build.ssh,
        "build.entitlements": build.entitlements,
        "build.additional_contexts": build.additional_contexts,
        "build.ulimits": build.ulimits,
        f"build.network: {build.network}": build.network not in ("", "default", "none"),
        "a remote context": build.is_remote,
        "several platforms": len(build.platforms) > 1,
        "a local cache": any("type=local" in cache for cache in (*build.cache_from, *build.cache_to)),
    }
    if used := [what for what, is_used in refused.items() if is_used]:
        advice = f"remove it, or {BUILD_ELSEWHERE}"
        raise ComposeError(build.where, f"a followed stack cannot build with {' or '.join(used)}: {advice}")


def _secrets(build: Build) -> dict[str, bytes]:
    """Read a build's secrets, within the limits. The sandbox has only the stack's own variables and files."""
    found: dict[str, bytes] = {}
    for name, (kind, source) in build.secrets.items():
        if not _SECRET_ID.fullmatch(name):
            raise ComposeError(
                build.where, f"invalid build secret {name[:100]!r}: use letters, digits and ._-"
            )
        found[name] = Path(source).read_bytes() if kind == "file" else os.fsencode(source)
        if len(found) > MAX_SECRETS or sum(map(len, found.values())) > MAX_SECRET_BYTES:
            limit = f"{MAX_SECRETS} secrets with {MAX_SECRET_BYTES >> 10} KiB in all"
            raise ComposeError(build.where, f"a build may have {limit}: remove some")
    return found


def _read(path: str) -> str:
    return Context().read(path, "")


class ContextDigests:
    """Hashes parts of the context in `directory`. `members` are the paths that are not ignored."""

    def __init__(self, directory: str, members: Iterable[str]) -> None:
        self._directory = Path(directory)
        self._children: defaultdict[str, set[str]] = defaultdict(set)
        self._known: dict[str, bytes] = {}
        for member in members:
            path = member
            while path:
                self._children[posixpath.dirname(path)].add(path)
                path = posixpath.dirname(path)

    def of(self, patterns: Iterable[str]) -> str:
        """Return a digest of all that the sources of COPY, ADD or a bind mount could read."""
        paths = sorted({path for pattern in patterns for path in self._matches(pattern)})
        return hashlib.sha256(b"".join(map(self._digest, paths))).hexdigest()

    def _matches(self, pattern: str) -> list[str]:
        """Return the paths in the build context that a source pattern matches.

        In doubt, as with a variable or a link that may lead anywhere, the result is [""], the whole context.
        """
        if not set("$\\\"'").isdisjoint(pattern) or "**" in pattern:
            return [""]
        found = [""]
        for part in pattern.split("/"):
            if part in ("", "."):
                continue
            wanted = "*" if "[" in part else part  # Go's character classes differ from Python's
            children = (child for parent in found for child in self._children[parent])
            found = [child for child in children if fnmatchcase(posixpath.basename(child), wanted)]
            if part == ".." or any((self._directory / path).is_symlink() for path in found):
                return [""]
        return found

    def _digest(self, member: str) -> bytes:
        if member not in self._known:
            path = self._directory / member
            mode = path.lstat().st_mode if member else stat.S_IFDIR
            if stat.S_ISDIR(mode):
                content = b"".join(map(self._digest, sorted(self._children[member])))
            elif stat.S_ISLNK(mode):
                content = os.readlink(bytes(path))
            else:
                with path.open("rb") as file:
                    content = hashlib.file_digest(file, "sha256").digest()
            kind = stat.S_IFMT(mode) | mode & stat.S_IXUSR  # all that git stores
            self._known[member] = hashlib.sha256(
                b"%b\0%d\0%b" % (os.fsencode(member), kind, content)
            ).digest()
        return self._known[member]
