"""A node's end of the tunnels."""
