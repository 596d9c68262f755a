"""`swarmpy snapshot`."""
