"""A node's side of addresses."""
