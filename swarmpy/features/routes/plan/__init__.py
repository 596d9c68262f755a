"""Certificates and their orders, each proxy's configuration, and what is reported about routes."""
