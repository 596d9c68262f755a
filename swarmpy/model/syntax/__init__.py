"""Parsers for the values that flags, labels and Compose files share."""
