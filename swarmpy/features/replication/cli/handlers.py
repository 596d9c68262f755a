"""The handler for `swarmpy volume replicate`."""

from swarmpy.cli.commands.volumes.handlers import volume_path
from swarmpy.cli.commands.volumes.transfer import follow
from swarmpy.cli.format.output import echo
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client
from swarmpy.model.labels.replication import parse_volume_size


def replicate(parsed: ParsedArgs) -> int:
    """Convert a volume in either direction, or grow it, and wait for that."""
    name, size, off = parsed.args[0], parsed.get_str("size"), parsed.get_bool("off")
    if off == bool(size):
        raise CommandError("give either --size, such as --size 10G, or --off")
    try:
        query = {} if off else {"size": str(parse_volume_size(size))}
    except ValueError as error:
        raise CommandError(f"cannot use --size {size}: {error}") from None
    follow(
        Client(parsed.host),
        f"{volume_path(name)}/replication",
        query,
        quiet=parsed.get_bool("quiet"),
        method="DELETE" if off else "POST",
        goes_on="The change continues: see `swarmpy volume ls`.",
    )
    echo(name)
    return 0
