"""Errors of the QEMU test harness."""


class MachineError(Exception):
    """The VM could not be built or started, or is not responding."""
