"""`swarmpy import`: read a cluster, convert it, and write the files."""

import shlex
from pathlib import Path

from swarmpy import compose
from swarmpy.cli.commands.migrate.directory import new_directory, write_file
from swarmpy.cli.commands.migrate.docker_host import DockerHost, connect
from swarmpy.cli.format.human import escape_control
from swarmpy.cli.format.output import echo_lines, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import path_segment
from swarmpy.compose.export import Export, Source, export
from swarmpy.compose.export.source import attachments


def import_cluster(parsed: ParsedArgs) -> int:
    """Write the files of the cluster at --from to a directory."""
    address = parsed.get_str("from")
    directory = parsed.args[0]
    if not address:
        raise CommandError("--from is required: name a manager, such as --from unix:///var/run/docker.sock")
    with new_directory(directory) as staging:
        try:
            with connect(address) as host:
                source = read_source(host)
            result = export(source)
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            raise CommandError(
                f"cannot convert the responses of {address} ({error!r}): check that it is a Docker API"
            ) from None
        (staging / "secrets").mkdir(0o700)
        for path, data in result.files.items():
            write_file(staging / path, data)
        notes = [escape_control(note) for note in (*result.notes, *_load_errors(result, staging))]
        steps = _next_steps(result, source)
        report = [*steps, "", "Not reproduced:", *(f"  {note}" for note in notes or ["nothing"])]
        write_file(staging / "report.txt", "".join(f"{line}\n" for line in report).encode())
    for note in notes:
        warn(f"Warning: {note}")
    counts = f"stacks: {len(result.stacks)}, services: {len(source.services)}, warnings: {len(notes)}"
    echo_lines([f"Wrote {directory} ({counts}). The files can hold passwords.", "", *steps])
    return 0


def read_source(host: DockerHost) -> Source:
    """Read all objects of the cluster. Raises CommandError."""
    swarm = host.get("/info").get("Swarm") or {}
    if not swarm.get("ControlAvailable"):
        raise CommandError(
            f"{host.address} is not a manager of a swarm, or is locked: name a manager in --from"
        )
    source = Source(
        cluster=swarm.get("Cluster") or {},
        services=host.get("/services") or [],
        tasks=host.get("/tasks") or [],
        nodes=host.get("/nodes") or [],
        networks=[item for item in host.get("/networks") or () if item.get("Scope") == "swarm"],
        secrets=host.get("/secrets") or [],
        configs=host.get("/configs") or [],
    )
    # Swarm has its own IDs for `host` and `bridge`, and does not list them.
    targets = {item["Target"] for service in source.services for item in attachments(service["Spec"])}
    for target in sorted(targets - {network["Id"] for network in source.networks}):
        if network := host.get(f"/networks/{path_segment(target)}", missing_ok=True):
            source.networks.append(network | {"Id": target})
    return source


def _load_errors(result: Export, staging: Path) -> list[str]:
    """Load each stack, so that a value which swarmpy rejects is known before any node moves."""
    errors = []
    for name, paths in result.stacks.items():
        try:
            compose.load([str(staging / path) for path in paths], environ={})
        except compose.ComposeError as error:
            errors.append(f"stack {name}: {str(error).rpartition(f'{staging.name}/')[2]}")
    return errors


def _next_steps(result: Export, source: Source) -> list[str]:
    hostnames = sorted(set(source.hostnames().values()))
    lines = []
    if result.secrets:
        lines += ["Secrets cannot be read. Write their values to:", *(f"  {path}" for path in result.secrets)]
    lines += ["Run in that directory, against the new cluster:", "  ./setup.sh"]
    lines.append(escape_control(f"  ./nodes.sh {shlex.join(hostnames)}"))
    for name, paths in result.stacks.items():
        lines.append(f"  swarmpy stack deploy {' '.join(f'-c {path}' for path in paths)} {name}")
    return lines
