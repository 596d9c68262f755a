"""Commands that have their own argument parser: `daemon`, `lab` and `sim`.

Their modules are imported lazily to keep other commands fast.
"""

from importlib import import_module

from swarmpy.cli.parser.definitions import CommandError, ParsedArgs


def _run_main(module: str, name: str, parsed: ParsedArgs) -> int:
    if parsed.host.startswith(("ssh://", "tcp://")):
        raise CommandError(f"`{parsed.path}` runs only on this machine; remove -H, or log in to run it there")
    try:
        main = import_module(module).main
    except ModuleNotFoundError as error:
        if not (error.name or "").startswith("swarmpy"):
            raise CommandError(
                f"{name} needs the Python package {error.name}, which is not installed; install swarmpy with "
                "its dependencies"
            ) from None
        raise CommandError(f"this installation of swarmpy does not include the {name}") from None
    try:
        code = main(parsed.args)
    except SystemExit as exit_error:  # raised by argparse for --help and usage errors
        code = exit_error.code
    return int(code or 0)


def daemon(parsed: ParsedArgs) -> int:
    """Run the node's daemon in the foreground."""
    return _run_main("swarmpy.daemon", "daemon", parsed)


def lab(parsed: ParsedArgs) -> int:
    """Run the lab CLI."""
    return _run_main("swarmpy.lab.main", "lab", parsed)


def sim(parsed: ParsedArgs) -> int:
    """Run the simulator CLI."""
    return _run_main("swarmpy.sim.main", "simulator", parsed)
