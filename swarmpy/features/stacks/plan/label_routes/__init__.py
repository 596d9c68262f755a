"""Turns labels for other proxies into routes and protections, or asks the stack's owner to choose."""
