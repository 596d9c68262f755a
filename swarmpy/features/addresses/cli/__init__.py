"""`swarmpy address`: how visitors reach a node that is alive."""
