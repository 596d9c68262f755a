"""Command definitions and handlers, one package per command group."""
