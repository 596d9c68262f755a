"""What a version offers by name: commands, flags, routes, labels and metrics.

As a script, it prints those of the release on the path. So it imports only what 0.3.0 has.
"""

import argparse
import asyncio
import re
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from unittest.mock import Mock

import swarmpy
from swarmpy import daemon
from swarmpy.api.server import ApiServer
from swarmpy.cli.parser import registry
from swarmpy.lab import main as lab
from swarmpy.plan.admission.label_warnings import KNOWN
from swarmpy.sim import main as sim

PACKAGE = Path(swarmpy.__file__).parent
Entries = Iterator[tuple[str, list[str]]]
"""A subject, such as a command, and the words that say what it accepts or has."""


def flag_words(flags) -> Iterator[str]:
    """Yield `--name`, with `=` if it takes a value and `=...` if it repeats; its short form; its choices."""
    for flag in flags:
        if not flag.unsupported:
            yield f"--{flag.name}" + ("" if flag.kind.is_bool else "=..." if flag.kind.many else "=")
            yield from [f"-{flag.short}/--{flag.name}"] if flag.short else []
            yield from (f"--{flag.name}={choice}" for choice in flag.kind.choices)


def declared(path: str, command) -> Entries:
    least, most = command.arg_count
    counts = [f"arguments={count}" for count in range(least, 4 if most < 0 else min(most, 3) + 1)]
    aliases = [f"alias={alias}" for alias in command.aliases]
    yield f"command {path}", [*aliases, *counts, *flag_words(command.flags)]


def parsed(path: str, parser: argparse.ArgumentParser) -> Entries:
    words = []
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for name, child in action.choices.items():
                yield from parsed(f"{path} {name}", child)
            continue
        words += (name if action.nargs == 0 else f"{name}=" for name in action.option_strings)
        for name in action.option_strings or [action.dest]:
            words += (f"{name}={choice}" for choice in action.choices or ())
    yield f"command {path}", words


def commands() -> Entries:
    parsers = {"daemon": daemon.parser, "lab": lab._build_parser, "sim": sim.build_parser}
    yield "command swarmpy", list(flag_words(registry.GLOBAL_FLAGS))
    for name in registry.TOP_LEVEL:
        if name in parsers:
            yield from parsed(name, parsers[name]())
        else:
            yield from declared(name, registry.load_top_level(name))
    for name in registry.GROUPS:
        for command in registry.load_group(name).commands:
            yield from declared(f"{name} {command.name}", command)


def reference(page: str, pattern: str) -> list:
    return re.findall(pattern, (PACKAGE.parent / "docs/reference" / page).read_text(), re.MULTILINE)


def interfaces(routes: Iterable[tuple[str, str]]) -> dict[str, set[str]]:
    """Return the words of each subject. `routes` has the methods and paths of the version's API server.

    Metrics, and the labels of clusters and volumes, have no table in the code, so they come from the reference.
    """
    found = {subject: set(words) for subject, words in commands()}
    for method, path in routes:
        found.setdefault("route " + re.sub(r"\{\w+\}", "{}", path), set()).add(method)
    for label in reference("daemon.md", r"(?:^\| |`, )`(io\.swarmpy\.[a-z.-]+)(?=`)"):
        found[f"label {label}"] = set()
    for label, place in KNOWN.items():
        found[f"label {label}"] = {place}
    for name, kind, labels in reference("metrics.md", r"^\| `(swarmpy_\w+)` \| (\w+) \|([^|]*)"):
        found[f"metric {name}"] = {kind, *(f"label={label}" for label in re.findall(r"`(\w+)`", labels))}
    return found


async def routes_of_release() -> list[tuple[str, str]]:
    node, engine = Mock(control=None), "unix:///nonexistent"
    has_features = (PACKAGE / "features").is_dir()
    with tempfile.TemporaryDirectory() as directory:
        if has_features:
            features = daemon.SystemDependencies._make_features(Mock(_state_dir=Path(directory)))
            server = daemon._make_api(node, Mock(features=features), engine, Path(directory))
        else:
            server = ApiServer(node, engine, entropy=Mock(), clock=Mock())
        await server.start(Path(directory, "api.sock"))
        await server.stop()
    if has_features:
        return [(route.method, route.path) for route in server.routes.all]
    return [(method, path) for method, path, _ in server.routes.all]


def main() -> None:
    for subject, words in sorted(interfaces(asyncio.run(routes_of_release())).items()):
        print(f"{subject}:", *sorted(words))


if __name__ == "__main__":
    main()
