"""The leader's side of addresses: it configures the nodes, and keeps DNS records."""
