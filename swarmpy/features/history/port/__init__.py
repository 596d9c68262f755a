"""The interfaces to a node's stored history."""
