"""Commands whose command line belongs to another room: `daemon`, `lab`, `sim`.

Their modules are loaded by name at the moment of the call, so that no other command pays for them.
"""

from __future__ import annotations

from importlib import import_module

from swarmpy.cli.parser.definitions import CommandError, ParsedArgs


def _run_main(module: str, name: str, parsed: ParsedArgs) -> int:
    try:
        main = import_module(module).main
    except ModuleNotFoundError as error:
        if not (error.name or "").startswith("swarmpy"):
            raise CommandError(
                f"{name} needs the Python package {error.name}, which is not installed; install swarmpy with "
                "its dependencies"
            ) from None
        raise CommandError(f"this installation of swarmpy has no {name}") from None
    try:
        code = main(parsed.args)
    except SystemExit as exit_error:  # argparse: --help, or what is wrong with the words
        code = exit_error.code
    return int(code or 0)


def daemon(parsed: ParsedArgs) -> int:
    """Run the node's daemon in the foreground."""
    return _run_main("swarmpy.daemon", "daemon", parsed)


def lab(parsed: ParsedArgs) -> int:
    """Run the lab's own command line."""
    return _run_main("swarmpy.lab.main", "lab", parsed)


def sim(parsed: ParsedArgs) -> int:
    """Run the simulator's own command line."""
    return _run_main("swarmpy.sim.main", "simulator", parsed)
