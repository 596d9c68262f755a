"""Interfaces to the proxy and to an ACME CA."""
