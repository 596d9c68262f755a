"""Fault injection against a real cluster, checked by external clients: `python -m tests.faults`."""
