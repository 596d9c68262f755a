"""Shell scripts for what stack files do not hold: node labels, and objects that no single stack owns.

The cluster's text appears in a script only as a quoted word, never in a comment.
"""

import shlex
from collections.abc import Iterable, Mapping

from swarmpy.compose.export import networks
from swarmpy.compose.export.source import Json, dig, file_name

_SETUP = """\
#!/bin/sh
# Creates the networks, configs and secrets that the stack files declare as external. Existing ones are kept.
set -euf
cd "$(dirname "$0")"
exists() {
    names=$(swarmpy "$1" ls --format '{{.Name}}') || exit
    for name in $names; do [ "$name" != "$2" ] || return 0; done
    return 1
}

"""
_NODES = """\
#!/bin/sh
# Usage: nodes.sh HOSTNAME...
# Gives nodes that have joined the labels and the availability that they had.
set -eu
[ $# -gt 0 ] || { echo "usage: $0 HOSTNAME..." >&2; exit 2; }
for node; do
    case $node in
{cases}    *) printf 'the imported cluster had no node %s\\n' "$node" >&2; exit 1 ;;
    esac
done
"""


def setup_script(objects: Iterable[tuple[str, Json]], notes: list[str]) -> str:
    """Return the script that creates `objects`: pairs of "network", "config" or "secret" and its spec."""
    lines = []
    for kind, spec in objects:
        name = spec["Name"]
        words = _label_flags("label", spec.get("Labels") or {}, f"{kind} {name}", notes)
        if kind == "network":
            words += [*networks.flags(spec), "--", name]
        else:
            if driver := dig(spec, "Templating", "Name"):
                words.append(f"--template-driver={driver}")
            words += ["--", name, f"{kind}s/{file_name(name)}"]
        lines.append(f"exists {kind} {shlex.quote(name)} || swarmpy {kind} create {shlex.join(words)}\n")
    return _SETUP + "".join(lines)


def nodes_script(nodes: Iterable[Json], added: Mapping[str, Mapping[str, str]], notes: list[str]) -> str:
    """Return the script that labels nodes. `added` has more labels by hostname."""
    cases: dict[str, str] = {}
    # A machine that left and joined again is listed twice, and its old entry is down.
    for node in sorted(nodes, key=lambda node: dig(node, "Status", "State") != "ready"):
        if not (name := dig(node, "Description", "Hostname")):
            continue
        if name in cases:
            notes.append(f"node {name}: {node['ID']} is left out, because another node has this hostname")
            continue
        labels = {**(dig(node, "Spec", "Labels") or {}), **added.get(name, {})}
        words = _label_flags("label-add", labels, f"node {name}", notes)
        if (availability := dig(node, "Spec", "Availability") or "active") != "active":
            words.append(f"--availability={availability}")
        command = f'swarmpy node update {shlex.join(words)} -- "$node" ' if words else ""
        pattern = "'" + name.replace("'", "'\\''") + "'"  # always quoted: `esac` is a valid hostname
        cases[name] = f"    {pattern}) {command};;\n"
    return _NODES.replace("{cases}", "".join(cases[name] for name in sorted(cases)))


def _label_flags(flag: str, labels: Mapping[str, str], owner: str, notes: list[str]) -> list[str]:
    words = []
    for key, value in sorted(labels.items()):
        if not key or "=" in key or "\0" in key + value:
            notes.append(f"{owner}: Labels: {key!r} is left out, because a command line cannot express it")
        else:
            words.append(f"--{flag}={key}={value}")
    return words
