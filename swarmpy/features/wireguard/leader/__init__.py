"""The leader's side of the tunnels: it configures each node, and acts on their reports."""
