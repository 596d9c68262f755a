"""`swarmpy set`: store, end or list choices."""

from swarmpy.cli.format.output import echo, print_list, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client

_PATH = "/swarmpy/v1/choices"
_HEADERS = {"Name": "NAME", "Choice": "CHOICE", "Effect": "EFFECT"}


def set_choices(parsed: ParsedArgs) -> int:
    """Store or remove the given choices, either all of them or none.

    If no choice is given, list the choices of the named service or stack, or all choices if there is no name.
    """
    client = Client(parsed.host)
    if len(parsed.args) > 1:
        body = {"Name": parsed.args[0], "Choices": parsed.args[1:], "Remove": parsed.get_bool("rm")}
        for warning in client.call("POST", _PATH, body=body)["warnings"]:
            warn(f"Warning: {warning}")
        echo(parsed.args[0])
        return 0
    if parsed.get_bool("rm"):
        raise CommandError("--rm needs a name and the choices to end: 'swarmpy set' lists them")
    rows = [
        {
            "Name": one["name"],
            "Choice": f"{one['kind']}={one['value']}" if one["value"] else one["kind"],
            "Effect": one["summary"],
        }
        for one in client.get(_PATH)["choices"]
        if not parsed.args or f"{one['name']}_".startswith(f"{parsed.args[0]}_")
    ]
    print_list(rows, _HEADERS, tuple(_HEADERS), format_=parsed.get_str("format"), quiet=False)
    return 0
