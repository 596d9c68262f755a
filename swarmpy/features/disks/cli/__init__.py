"""`swarmpy system`: the disk space of all nodes."""
