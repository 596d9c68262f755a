"""`swarmpy backup` and `swarmpy restore`."""
