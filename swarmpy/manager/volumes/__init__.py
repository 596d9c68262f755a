"""The leader's work on node-local volumes: moves and surveys."""
