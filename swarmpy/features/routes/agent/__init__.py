"""A node's proxy, its certificates and its access log."""
