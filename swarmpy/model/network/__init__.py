"""Addresses, network tables, data plane values and diagnostic reports."""
