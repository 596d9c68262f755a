"""Addresses that lead visitors to a live node: floating IP addresses, and DNS names."""
