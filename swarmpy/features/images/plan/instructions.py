"""Splits a Dockerfile into instructions, with their flags and here-documents. Functions raise ValueError."""

import json
import re
from collections.abc import Iterator, Set
from dataclasses import dataclass

MAX_LENGTH = 256 * 1024
_WORD = re.compile(r"""(?:\\.|"(?:\\.|[^"\\])*+"?|'[^']*+'?|<<-?\s*+|\S)++""")
_MARKER = re.compile(
    r"""\d*<<(?P<dash>-?)(?P<space>\s*)(?P<quote>["']?)\\?(?P<name>[\w.][\w.-]*)(?P=quote)""", re.ASCII
)
_WITH_FLAGS = ("FROM", "RUN", "COPY", "ADD")


@dataclass(frozen=True, slots=True)
class HereDocument:
    """A here-document of a Dockerfile instruction.

    `word` announces it in the instruction. `text` ends in a newline, unless it is empty.
    """

    word: str
    name: str
    text: str
    is_quoted: bool
    strips_tabs: bool


@dataclass(frozen=True, slots=True)
class Instruction:
    """An instruction that begins on `line`. `rest` follows the flags, with its continuation lines joined."""

    line: int
    keyword: str
    flags: tuple[str, ...]
    rest: str
    documents: tuple[HereDocument, ...] = ()

    @property
    def paths(self) -> list[str]:
        """The sources and the destination of a COPY or ADD, without its here-documents."""
        if self.documents:
            announced = {document.word for document in self.documents}
            return [word for word in _WORD.findall(self.rest) if word not in announced]
        return json_form(self.rest) or self.rest.split()


def parse(text: str) -> Iterator[Instruction]:
    """Yield the instructions, without comments and directives."""
    if len(text) > MAX_LENGTH:
        raise ValueError(f"it is larger than {MAX_LENGTH >> 10} KiB")
    lines = text.split("\n")
    possible_ends = {line.strip() for line in lines}
    remaining = enumerate(lines, 1)
    for number, line in _joined(remaining):
        keyword, rest = [*line.split(None, 1), ""][:2]
        if keyword.isascii():
            keyword = keyword.upper()
        if keyword not in _WITH_FLAGS:
            yield Instruction(number, keyword, (), rest)
            continue
        flags, rest = _split_flags(rest)
        documents = [_read_document(marker, remaining, number) for marker in _markers(rest, possible_ends)]
        yield Instruction(number, keyword, flags, rest, tuple(documents))


def json_form(rest: str) -> list[str] | None:
    """Return the arguments if they are written as a JSON array of strings."""
    try:
        found = json.loads(rest)
    except ValueError, RecursionError:
        return None
    if isinstance(found, list) and all(isinstance(item, str) for item in found):
        return found
    return None


def split_flag(flag: str) -> tuple[str, str]:
    """Return a flag's name, with its dashes, and its value without quotes."""
    name, _, value = flag.partition("=")
    return name, re.sub("[\"']", "", value)


def mount_options(value: str) -> dict[str, str]:
    """Return the options of a `--mount`. They always have a type, and one without a value is "true"."""
    options = {"type": "bind"}
    for option in value.split(","):
        key, has_value, text = option.partition("=")
        options["source" if key.lower() == "src" else key.lower()] = text if has_value else "true"
    return options


def context_paths(text: str) -> list[list[str]]:
    """Return for each stage what it copies or mounts from the context, with wildcards and variables."""
    stages: list[list[str]] = [[]]
    for instruction in parse(text):
        flags = [split_flag(flag) for flag in instruction.flags]
        if instruction.keyword == "FROM":
            stages.append([])
        elif instruction.keyword in ("COPY", "ADD") and "--from" not in dict(flags):
            stages[-1] += instruction.paths[:-1]
        for mount in (mount_options(value) for name, value in flags if name == "--mount"):
            if mount["type"] == "bind" and "from" not in mount:
                stages[-1].append(mount.get("source", "."))
    return stages[1:]


def _joined(lines: Iterator[tuple[int, str]]) -> Iterator[tuple[int, str]]:
    """Yield each instruction with the number of its first line. It reads no further than its last one."""
    parts: list[str] = []
    start = 0
    for number, raw in lines:
        line = raw.rstrip()
        if not line or line.lstrip().startswith("#"):
            continue
        if not parts:
            start = number
        parts.append(line.removesuffix("\\"))
        if not line.endswith("\\"):
            yield start, "".join(parts).strip()
            parts = []
    if unfinished := "".join(parts).strip():
        yield start, unfinished


def _split_flags(text: str) -> tuple[tuple[str, ...], str]:
    flags: list[str] = []
    for word in _WORD.finditer(text):
        if not word[0].startswith("--"):
            return tuple(flags), text[word.start() :]
        flags.append(word[0])
    return tuple(flags), ""


def _markers(rest: str, possible_ends: Set[str]) -> Iterator[re.Match[str]]:
    """Yield the words that announce here-documents. The shift in `$(( 1 << BITS ))` is none."""
    for word in _WORD.findall(rest):
        if marker := _MARKER.fullmatch(word):
            may_be_shift = marker["space"] or marker["name"].isdecimal()
            if marker["name"] in possible_ends or not may_be_shift:
                yield marker


def _read_document(marker: re.Match[str], lines: Iterator[tuple[int, str]], number: int) -> HereDocument:
    name = marker["name"]
    indentation = "\t" if marker["dash"] else ""
    text: list[str] = []
    for _, line in lines:
        if line.rstrip("\r").lstrip(indentation) == name:
            return HereDocument(marker[0], name, "".join(text), bool(marker["quote"]), bool(indentation))
        text.append(f"{line}\n")
    raise ValueError(f"line {number}: the here-document does not end: add a line with only {name[:40]}")
