"""The reference page of the command line, made from the tables: `python -m swarmpy.cli.reference FILE`.

What does not belong here: anything a table does not say.
"""

from __future__ import annotations

import os
import subprocess
import sys

from swarmpy.cli.format.output import echo
from swarmpy.cli.parser import registry as commands
from swarmpy.cli.parser.definitions import Command
from swarmpy.cli.parser.help_text import flag_help

_INTRODUCTION = """# The `swarmpy` command

This page is made from the command tables; write it again with
`python -m swarmpy.cli.reference docs/reference/cli.md`.

`swarmpy` talks to the daemon of this machine over a unix socket: `-H`/`--host`, else the variable
`SWARMPY_HOST`, else `unix:///run/swarmpy/swarmpy.sock`.

| Exit code | Meaning |
|---|---|
| 0 | done |
| 0 | also: an update that failed and was rolled back, and a wait for a service that Ctrl-C ended |
| 1 | refused by the daemon (`Error response from daemon: ...`), no daemon, or wrong arguments |
| 1 | also: an update that paused, and trouble that `net doctor` found |
| 64 | the `--format` template is wrong |
| 125 | a flag or its value is wrong, or not supported by this version |
| 130 | interrupted (Ctrl-C), except while waiting for a service |

Scripts that update a service ask how it went: `swarmpy service inspect -f '{{.UpdateStatus.State}}' NAME`
says `completed`, `paused` or `rollback_completed`.

`--format` takes `table`, `table TEMPLATE`, `json`, or a template: text with `{{.Field}}`, pipes, the
functions `json upper lower title len join split truncate index println printf eq ne and or not`, and `if`,
`with` and `range` with `else` and `end`, also with variables: `{{range $key, $value := .Spec.Labels}}`.
A field that does not exist is an error; one that is empty, or a label that is not there, is not.
"""


def _command_section(command: Command, path: str) -> list[str]:
    lines = [f"## {path}", "", f"{command.help}.", "", f"    {command.usage(path)}", ""]
    if command.aliases:
        lines += [f"Also: {', '.join(command.aliases)}.", ""]
    if command.flags:
        lines += ["| Flag | Value | Meaning |", "|---|---|---|"]
        for flag in sorted(command.flags, key=lambda item: item.name):
            short = f"`-{flag.short}`, " if flag.short else ""
            text = flag_help(flag).replace("|", "\\|")
            lines.append(f"| {short}`--{flag.name}` | {flag.kind.metavar} | {text.replace('<', '&lt;')} |")
        lines.append("")
    return lines


def _capture_help(name: str) -> str:
    command = [sys.executable, "-m", "swarmpy", name, "--help"]
    result = subprocess.run(
        command, env={**os.environ, "COLUMNS": "110"}, capture_output=True, text=True, check=True
    )
    return result.stdout.strip()


def render_page() -> str:
    """The whole page."""
    lines = [_INTRODUCTION]
    for name in commands.TOP_LEVEL:
        lines += _command_section(commands.load_top_level(name), f"swarmpy {name}")
        if name in ("daemon", "lab", "sim"):  # they speak for themselves
            lines += ["```", _capture_help(name), "```", ""]
    for name in commands.GROUPS:
        for command in commands.load_group(name).commands:
            lines += _command_section(command, f"swarmpy {name} {command.name}")
    return "\n".join(lines).rstrip() + "\n"


def main(arguments: list[str]) -> int:
    """Write the page to the file named, or print it."""
    if not arguments:
        echo(render_page().rstrip("\n"))
        return 0
    text = render_page()
    with open(arguments[0], "w", encoding="utf-8") as file:
        file.write(text)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
