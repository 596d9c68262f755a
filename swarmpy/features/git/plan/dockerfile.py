"""Rewrites an untrusted Dockerfile so that it names no image and makes the Engine download nothing.

The result has only the stages that the target uses, and no comments or directives. It refers to images only
as the stages `base_N`, and to its own stages as `stage_N`, which no stack's image can be called. So where the
Engine would read the original differently from this module, it still reaches no other image.

Each instruction is one line, followed by its here-documents. If BuildKit disagreed on where those are, their
text would become unchecked instructions. A line that announces one therefore has only plain words, and no
other line could be taken to announce one.
"""

import hashlib
import json
import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from swarmpy.features.images.plan import instructions
from swarmpy.features.images.plan.instructions import Instruction
from swarmpy.model import platforms

MAX_BASES = 20
BUILDKIT_ENGINE = (26, 1)
"""The first Engine whose BuildKit is used. Older ones ignore its limits, or let a mount reach the host."""
CACHE_LABEL = "io.swarmpy.built-for"
"""Begins each stage, so that stacks share no classic build cache, which one could poison for another."""
BUILD_ELSEWHERE = "build the image elsewhere and name it under `image`"
_PLAIN = frozenset(
    {"ARG", "CMD", "ENTRYPOINT", "ENV", "EXPOSE", "HEALTHCHECK", "LABEL", "MAINTAINER", "SHELL"}
    | {"STOPSIGNAL", "USER", "VOLUME", "WORKDIR"}
)
_COPY_FLAGS = {"--chmod": BUILDKIT_ENGINE, "--exclude": (28, 5), "--parents": (29, 1)}
"""The flags of COPY that need BuildKit, with the first Engine that has each."""
_SYMBOLIC_MODE_ENGINE = (28, 0)
_SECRET_VARIABLE_ENGINE = (27, 3)
_MOUNT_TYPES = ("bind", "cache", "secret", "tmpfs")
_MOUNT_OPTIONS = frozenset(
    {"type", "from", "source", "target", "dst", "destination", "id", "sharing", "required", "env", "size"}
    | {"ro", "readonly", "rw", "readwrite", "mode", "uid", "gid"}
)
_FLAG_VALUE = re.compile(r"[\w.,:/@=+~*?!#%^|()\[\]${}-]*", re.ASCII)
_PLAIN_WORD = re.compile(
    r'("?)(?:[\w.,:/@=+~*-]|\$[A-Za-z_]|\$\{[A-Za-z_]\w*(?::[-+][\w./-]*)?\})+\1', re.ASCII
)
_VARIABLE = re.compile(r"\$(?:(\w+)|\{(\w+)(?::?([-+])([^{}]*))?\})")
_LIKELY_MARKER = re.compile(r"""(?:^|\s)\d*<<-?["']?[A-Za-z_]""")
_DIRECTIVE = re.compile(r"\s*#\s*(syntax|escape|check)\s*=\s*(\S+).*", re.IGNORECASE)
_STANDARD_SYNTAX = re.compile(r"(?:[^/]+/)?docker(?:\.io)?/dockerfile(?:-upstream)?(?:[:@].*)?")


class Need(NamedTuple):
    """Something that only BuildKit builds, from this version of the Engine on."""

    engine: tuple[int, int]
    what: str


@dataclass(slots=True)
class Dockerfile:
    """`preamble` has the ARGs before the first FROM, and `bases` the image of each stage `base_N`."""

    preamble: list[str] = field(default_factory=list)
    bases: list[str] = field(default_factory=list)
    stages: list[int] = field(default_factory=list)
    """The indexes of the stages that are built."""
    body: list[str] = field(default_factory=list)
    """The instructions for BuildKit."""
    classic_body: list[str] = field(default_factory=list)
    """The instructions for the classic builder, which are of no use if there is a `need`."""
    need: Need | None = None
    """The first use of a BuildKit feature among those that need the newest Engine."""


def rewrite(
    text: str, stack: str, arguments: Mapping[str, str], target: str = "", architecture: str = "amd64"
) -> Dockerfile:
    """Return what building the stage `target`, or else the last one, takes. Raises ValueError."""
    preamble: list[Instruction] = []
    stages: list[list[Instruction]] = []
    _check_directives(text[: instructions.MAX_LENGTH])
    for instruction in instructions.parse(text):
        if instruction.keyword == "FROM":
            stages.append([])
        if stages:
            stages[-1].append(instruction)
        else:
            preamble.append(instruction)
    names: dict[str, int] = {}
    for index, stage in enumerate(stages):
        for name in stage[0].rest.lower().split()[2:3]:
            names.setdefault(name, index)
    rewriter = _Rewriter(stack, arguments, architecture, names)
    rewriter.add_all(preamble, None)
    if not stages or (target and target.lower() not in names):
        raise ValueError(f"it has no stage {target}".strip())
    used = {names.get(target.lower(), len(stages) - 1)}
    for index in reversed(range(len(stages))):
        if index in used:
            used |= rewriter.stages_used_by(stages[index], index)
    rewriter.result.stages = sorted(used)
    for index in rewriter.result.stages:
        rewriter.add_all(stages[index], index)
    return rewriter.result


def platform_arguments(architecture: str) -> dict[str, str]:
    """Return the arguments about the platform that BuildKit defines."""
    values = {"OS": "linux", "ARCH": architecture, "PLATFORM": f"linux/{architecture}"}
    return {side + key: value for side in ("BUILD", "TARGET") for key, value in values.items()}


def _check_directives(text: str) -> None:
    """Refuse the parser directives under which the instructions would mean something else."""
    for number, line in enumerate(text.split("\n"), 1):
        if (match := _DIRECTIVE.fullmatch(line)) is None:
            return
        name = match[1].lower()
        value = match[2][:100]
        if name == "syntax" and not _STANDARD_SYNTAX.fullmatch(value):
            raise _unsupported(f"line {number}: the syntax {value}")
        if name == "escape" and value != "\\":
            raise ValueError(f"line {number}: `escape` is not supported in a followed stack: use backslashes")


def _unsupported(what: str) -> ValueError:
    return ValueError(
        f"{what[:150]} is not supported in a followed stack: do without it, or {BUILD_ELSEWHERE}"
    )


def _checked_flag(keyword: str, flag: str) -> tuple[str, str]:
    """Return the name and value, which no builder can split into further flags."""
    name, value = instructions.split_flag(flag)
    if not _FLAG_VALUE.fullmatch(value):
        raise _unsupported(f"{keyword} {flag}")
    return name, value


def _check_plain(words: list[str]) -> None:
    """Raise ValueError for a word that is unsafe on a line with a here-document.

    BuildKit overlooks the here-documents of a line that it cannot split into words.
    """
    for word in words:
        if not _PLAIN_WORD.fullmatch(word):
            raise ValueError(
                f"{word[:100]} cannot share a line with a here-document: put it in an ARG, and name that"
            )


def _could_announce_document(text: str) -> bool:
    return text.count("<") > 1


def _json_without_markers(arguments: list[str]) -> str:
    return json.dumps(arguments).replace("<", "\\u003c")


def _script(run: Instruction) -> str:
    """Return what BuildKit would give the shell."""
    if run.documents and run.rest == run.documents[0].word:
        [document] = run.documents
        return re.sub(r"(?m)^\t+", "", document.text) if document.strips_tabs else document.text
    return f"{run.rest}\n" + "".join(f"{one.text}{one.name}\n" for one in run.documents)


def _run_arguments(run: Instruction, flags: list[str]) -> str:
    """Return the command for BuildKit. One that may have here-documents becomes the text of a single one."""
    if not _could_announce_document(run.rest):
        return run.rest
    if command := instructions.json_form(run.rest):
        return _json_without_markers(command)
    _check_plain(flags)
    script = _script(run)
    end = f"EOF_{hashlib.sha256(script.encode()).hexdigest()[:32]}"  # no text has its own hash
    return f"<<{end}\n{script}{end}"


def _copy_arguments(copy: Instruction, flags: list[str]) -> str:
    """Return the paths for BuildKit. A here-document keeps its name, which may become that of its file."""
    if not _could_announce_document(copy.rest):
        return copy.rest
    if not copy.documents:
        return _json_without_markers(copy.paths)
    _check_plain([*flags, *copy.paths])
    markers = []
    for document in copy.documents:
        operator = "<<-" if document.strips_tabs else "<<"
        markers.append(f'{operator}"{document.name}"' if document.is_quoted else operator + document.name)
    texts = (document.text + document.name for document in copy.documents)
    return "\n".join([" ".join([*markers, *copy.paths]), *texts])


class _Rewriter:
    def __init__(
        self, stack: str, arguments: Mapping[str, str], architecture: str, names: Mapping[str, int]
    ) -> None:
        self.result = Dockerfile()
        self._stack = stack
        self._architecture = architecture
        self._variables = platform_arguments(architecture)
        self._arguments = {**self._variables, **arguments}
        self._names = names

    def stages_used_by(self, stage: list[Instruction], index: int) -> set[int]:
        """Return the earlier stages that a stage starts from, copies from or mounts."""
        sources = [self._image_of(stage[0])]
        for instruction in stage:
            for name, value in map(instructions.split_flag, instruction.flags):
                if name == "--from":
                    sources.append(value)
                elif name == "--mount":
                    sources.append(instructions.mount_options(value).get("from", ""))
        found = (self._earlier_stage(source, index) for source in sources)
        return {earlier for earlier in found if earlier is not None}

    def add_all(self, found: list[Instruction], stage: int | None) -> None:
        """Add the instructions of a stage, or those before the first one."""
        for instruction in found:
            try:
                self._add(instruction, stage)
            except ValueError as error:
                raise ValueError(f"line {instruction.line}: {error}") from None

    def _add(self, instruction: Instruction, stage: int | None) -> None:
        keyword = instruction.keyword
        if instruction.rest.endswith("\\"):
            raise ValueError("the instruction ends in a backslash: remove it")
        has_marker = keyword in ("RUN", "COPY", "ADD") and _LIKELY_MARKER.search(instruction.rest)
        if instruction.documents or has_marker:  # the classic builder gets such a line as it is
            self._need(instruction, "with a here-document")
        if stage is None:
            self._declare(instruction)
        elif keyword == "FROM":
            self._begin_stage(instruction, stage)
        elif keyword in ("COPY", "ADD"):
            self._copy(instruction, stage)
        elif keyword == "RUN":
            self._run(instruction, stage)
        elif keyword in _PLAIN:
            self._emit(f"{keyword} {instruction.rest}")
        else:
            raise _unsupported(f"the instruction {keyword[:40]!r}")

    def _emit(self, text: str, classic: str = "") -> None:
        self.result.body.append(text)
        self.result.classic_body.append(classic or text)

    def _need(self, instruction: Instruction, what: str, engine: tuple[int, int] = BUILDKIT_ENGINE) -> None:
        if self.result.need is None or self.result.need.engine < engine:
            self.result.need = Need(engine, f"{instruction.keyword} {what} on line {instruction.line}")

    def _declare(self, instruction: Instruction) -> None:
        if instruction.keyword != "ARG":
            raise ValueError("only ARG may come before the first FROM")
        for name, _, default in (word.partition("=") for word in shlex.split(instruction.rest)):
            self._variables[name] = self._arguments.get(name, self._expand(default))
        self.result.preamble.append(f"ARG {instruction.rest}")

    def _expand(self, text: str) -> str:
        def value_of(match: re.Match[str]) -> str:
            value = self._variables.get(match[1] or match[2], "")
            alternative = self._expand(match[4] or "")
            if match[3] == "+":
                return alternative if value else ""
            return value or alternative

        return _VARIABLE.sub(value_of, text[:1000])[:1000]

    def _image_of(self, start: Instruction) -> str:
        return re.sub("[\"']", "", self._expand("".join(start.rest.split()[:1])))

    def _begin_stage(self, start: Instruction, stage: int) -> None:
        words = start.rest.split()
        if len(words) != 1 and (len(words) != 3 or words[1].lower() != "as"):
            raise ValueError("write FROM IMAGE [AS NAME]")
        for name, value in map(instructions.split_flag, start.flags):
            if name != "--platform":
                raise _unsupported(f"FROM {name}")
            wanted = platforms.split(platforms.parse(self._expand(value)))[1]
            if platforms.architecture(wanted) != self._architecture:
                raise ValueError(
                    f"it asks for {wanted}, but the stack is built for {self._architecture}: remove "
                    "--platform, and choose the platform in the Compose file"
                )
        self._emit(f"FROM {self._source(self._image_of(start), stage)} AS stage_{stage}")
        self._emit(f"LABEL {CACHE_LABEL}={self._stack}")

    def _earlier_stage(self, name: str, stage: int) -> int | None:
        index = int(name) if name.isdecimal() and len(name) < 6 else self._names.get(name.lower(), stage)
        return index if index < stage else None

    def _source(self, name: str, stage: int) -> str:
        bases = self.result.bases
        if (earlier := self._earlier_stage(name, stage)) is not None:
            return f"stage_{earlier}"
        if name == "scratch":
            return name
        if name not in bases:
            bases.append(name)
        if len(bases) > MAX_BASES:
            raise ValueError(f"it uses more than {MAX_BASES} images")
        return f"base_{bases.index(name)}"

    def _copy(self, copy: Instruction, stage: int) -> None:
        flags = []
        for flag in copy.flags:
            name, value = _checked_flag(copy.keyword, flag)
            if name == "--link":  # it only lets BuildKit reuse the layer
                continue
            if name == "--from":
                value = self._source(value, stage)
            elif name == "--chmod" and not value.isdecimal() and "$" not in value:
                self._need(copy, "--chmod with letters", _SYMBOLIC_MODE_ENGINE)
            elif name in _COPY_FLAGS:
                self._need(copy, name, _COPY_FLAGS[name])
            elif name != "--chown":
                raise _unsupported(f"{copy.keyword} {flag}")
            flags.append(f"{name}={value}" if value else name)
        if copy.keyword == "ADD" and not {":", "$", "\\"}.isdisjoint(copy.rest):
            raise ValueError(
                "ADD with a URL or a variable could download from the node's own network: use COPY, or "
                "download with RUN"
            )
        start = " ".join([copy.keyword, *flags])
        self._emit(f"{start} {_copy_arguments(copy, flags)}", classic=f"{start} {copy.rest}")

    def _run(self, run: Instruction, stage: int) -> None:
        """Check the flags of a RUN instruction, and emit it for both builders.

        With the classic builder, what would have been written to a cache mount stays in the layer.
        """
        flags = []
        for flag in run.flags:
            name, value = _checked_flag("RUN", flag)
            if name == "--mount":
                flags.append(f"--mount={self._mount(run, value, stage)}")
            elif (name, value) == ("--network", "none"):
                self._need(run, "--network")
                flags.append("--network=none")
            elif (name, value) != ("--network", "default"):
                raise _unsupported(f"RUN {flag}")
        self._emit(" ".join(["RUN", *flags, _run_arguments(run, flags)]), classic=f"RUN {run.rest}")

    def _mount(self, run: Instruction, value: str, stage: int) -> str:
        options = instructions.mount_options(value)
        if options["type"] not in _MOUNT_TYPES or not _MOUNT_OPTIONS.issuperset(options):
            raise _unsupported(f"RUN --mount={value}")
        if "from" in options:
            options["from"] = self._source(options["from"], stage)
        if "env" in options:
            self._need(run, "--mount with env", _SECRET_VARIABLE_ENGINE)
        elif options["type"] != "cache" or "from" in options:
            self._need(run, f"--mount=type={options['type']}")
        return ",".join(f"{key}={text}" for key, text in options.items())
