"""`swarmpy service restart`: replace the tasks of services with a rolling update that changes no setting."""

from typing import Any

from swarmpy.cli.commands.service.waiting.outcome import paused_update_warning
from swarmpy.cli.commands.service.waiting.progress import wait_for_service
from swarmpy.cli.commands.service.waiting.rollout import wait_for_services
from swarmpy.cli.commands.volumes.handlers import REMOVE_TIMEOUT, print_remarks
from swarmpy.cli.format.output import echo, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client, path_segment


def restart(parsed: ParsedArgs) -> int:
    """Restart services, then wait for all of them to converge. An unknown name restarts nothing."""
    renews = parsed.get_bool("renew-anon-volumes")
    client = Client(parsed.host, timeout=REMOVE_TIMEOUT) if renews else Client(parsed.host)
    found = (client.get(f"/services/{path_segment(reference)}") for reference in parsed.args)
    return restart_all(
        client, list(found), detach=parsed.get_bool("detach"), quiet=parsed.get_bool("quiet"), renews=renews
    )


def restart_all(
    client: Client, found: list[dict[str, Any]], *, detach: bool, quiet: bool, renews: bool = False
) -> int:
    """Restart the services side by side, and return the exit code."""
    services = {service["Spec"]["Name"]: service for service in found}
    failures: dict[str, str] = {}
    for name, service in services.items():
        try:
            if renews:
                _renew_volumes(client, service, quiet=quiet)
            else:
                _request_restart(client, service)
            echo(name)
        except CommandError as error:
            failures[name] = error.message
    awaited = [] if detach else [name for name in services if name not in failures]
    for name in awaited:
        try:
            if renews:  # that is no update, so the status of the last one says nothing
                ids = [services[name]["ID"]]
                wait_for_services(
                    client, ids, quiet=quiet, unchanged=ids, skip_holds=True, skip_canaries=True
                )
            else:
                wait_for_service(client, name, quiet=quiet, skip_hold=True)
        except CommandError as error:
            failures[name] = error.message
    for name, message in failures.items():
        warn(f"{name}: {message}")
    return 1 if failures else 0


def _request_restart(client: Client, service: dict[str, Any]) -> None:
    reply = client.call("POST", f"/swarmpy/v1/services/{service['ID']}/restart")
    for warning in filter(None, [*reply["warnings"], paused_update_warning(service)]):
        warn(warning)


def _renew_volumes(client: Client, service: dict[str, Any], *, quiet: bool) -> None:
    """The tasks are replaced because they stop for the snapshot."""
    if not quiet:
        warn(f"Taking a snapshot of the unnamed volumes of {service['Spec']['Name']}, and then emptying them")
    print_remarks(client.call("POST", f"/swarmpy/v1/services/{service['ID']}/renew-volumes"))
