"""The files by which a machine remembers how far `node reboot` has come with it."""

from collections.abc import Mapping

from swarmpy.features.maintenance.cli.machine import Machine
from swarmpy.features.maintenance.plan.resume import RESUME_TIME, Marks, Work
from swarmpy.host.installation import REBOOT_REQUIRED, STATE_DIR

MARKER = "/run/swarmpy-reboot.pending"
"""Has the run for which the machine is yet to be rebooted. The reboot itself removes it."""
_MINUTES = RESUME_TIME // (60 * 10**9)


def command_file(run: str) -> str:
    """Return the file that exists until the run's command has succeeded on the machine."""
    return f"{STATE_DIR}/reboot-{run}.pending"


def read(machine: Machine, run: str) -> Marks:
    """Return the machine's marks."""
    marker = machine.shell().run(["find", MARKER, "-mmin", f"-{_MINUTES}", "-exec", "cat", "{}", "+"])
    return Marks(
        run="" if marker.status else marker.output,
        awaits_command=machine.has_file(command_file(run)),
        needs_reboot=machine.has_file(REBOOT_REQUIRED),
    )


def write(machines: Mapping[str, Machine], work: Work, run: str) -> None:
    """Mark the machines that are due, and remove what abandoned runs have left on them.

    One `MARKER` makes the next run continue this one, so all machines get their `command_file` before.
    """
    script = f'mkdir -p {STATE_DIR} && touch "$0" && find {command_file("*")} -mmin +{_MINUTES} -delete'
    for key in sorted(work.new):
        machines[key].run("marking the machine", ["sh", "-c", script, command_file(run)])
    for key in sorted(work.due):
        machines[key].run("marking the machine", ["sh", "-c", f'echo "$0" >{MARKER}', run])
