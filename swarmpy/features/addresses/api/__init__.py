"""The HTTP API for addresses."""
