"""`swarmpy snapshot` and `swarmpy restore --from-snapshot`."""
