"""Stacks from Compose files, and their releases and rollbacks."""
