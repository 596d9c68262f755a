"""`swarmpy import`: writes the stacks of another cluster to files."""
