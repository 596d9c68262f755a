"""Fakes of the proxy and of an ACME CA."""
