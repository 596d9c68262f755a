"""`swarmpy stack hand-back`."""
