"""`swarmpy net peers`."""
