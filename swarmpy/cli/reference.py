"""Generator for the CLI reference page: `python -m swarmpy.cli.reference FILE`."""

import os
import subprocess
import sys

from swarmpy.cli.format.output import echo
from swarmpy.cli.parser import registry as commands
from swarmpy.cli.parser.definitions import Command
from swarmpy.cli.parser.help_text import flag_help, format_examples

_INTRODUCTION = """# The `swarmpy` command

This page is generated from the command definitions. To regenerate it, run
`python -m swarmpy.cli.reference docs/reference/cli.md`.

`swarmpy` connects to the local daemon over a unix socket, or to [another machine's over
ssh](../how-to/users.md#work-over-ssh) or [with a token](../how-to/users.md).
The address comes from `-H`/`--host`
or `--context`, then `SWARMPY_HOST`, then the current context, and defaults to `unix:///run/swarmpy/swarmpy.sock`.

| Exit code | Meaning |
|---|---|
| 0 | Success |
| 0 | Ctrl-C ended the wait for a service |
| 1 | Daemon error (`Error response from daemon: ...`), daemon not running, or invalid arguments |
| 1 | A service did not converge, or its update was paused or rolled back |
| 1 | `status` or `net doctor` found a problem |
| 64 | Invalid `--format` template |
| 125 | Invalid or unsupported flag or flag value |
| 130 | Interrupted (Ctrl-C), except while waiting for a service |

A command that waits for work in the cluster outlasts 120 s without an answer, as during an election or a
restart of the daemon. After that it exits with 1, and says what becomes of the work. Commands that stream,
such as `exec` and `volume move`, end when their connection breaks.

To read an update's outcome in a script, run `swarmpy service inspect -f '{{.UpdateStatus.State}}' NAME`.
It prints `completed`, `paused` or `rollback_completed`.

`--format` takes `table`, `table TEMPLATE`, `json`, or a Go template, with Go's built-in functions and
`json upper lower title join split truncate`.
An unknown field is an error; an empty field or a missing label is not.
"""


def _command_section(command: Command, path: str) -> list[str]:
    lines = [f"### {path}", "", f"{command.help}.", "", f"    {command.usage(path)}", ""]
    if command.details:
        lines += [command.details, ""]
    if command.aliases:
        lines += [f"Aliases: {', '.join(command.aliases)}.", ""]
    if command.examples:
        lines += ["```sh", format_examples(command, ""), "```", ""]
    if command.flags:
        lines += ["| Flag | Value | Meaning |", "|---|---|---|"]
        for flag in sorted(command.flags, key=lambda item: item.name):
            short = f"`-{flag.short}`, " if flag.short else ""
            text = flag_help(flag).replace("|", "\\|")
            value = flag.kind.metavar.replace("|", "\\|")
            lines.append(f"| {short}`--{flag.name}` | {value} | {text.replace('<', '&lt;')} |")
        lines.append("")
    return lines


def _capture_help(name: str) -> str:
    command = [sys.executable, "-m", "swarmpy", name, "--help"]
    result = subprocess.run(
        command, env={**os.environ, "COLUMNS": "110"}, capture_output=True, text=True, check=True
    )
    return result.stdout.strip()


def _sections_of(name: str) -> list[str]:
    """Return the section of a top-level command, or those of a group's commands."""
    if name in commands.GROUPS:
        group = commands.load_group(name).commands
        return [line for one in group for line in _command_section(one, f"swarmpy {name} {one.name}")]
    command = commands.load_top_level(name)
    own_help = ["```", _capture_help(name), "```", ""] if command.raw else []
    return _command_section(command, f"swarmpy {name}") + own_help


def render_page() -> str:
    """Render the page as Markdown."""
    lines = [_INTRODUCTION]
    for heading, names in commands.SECTIONS.items():
        lines += [f"## {heading}", ""]
        for name in names:
            lines += _sections_of(name)
    return "\n".join(lines).rstrip() + "\n"


def main(arguments: list[str]) -> int:
    """Write the page to the given file, or to stdout."""
    if not arguments:
        echo(render_page().rstrip("\n"))
        return 0
    text = render_page()
    with open(arguments[0], "w", encoding="utf-8") as file:
        file.write(text)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
