"""`swarmpy volume`: the node-local volumes of all nodes."""
