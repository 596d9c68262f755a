"""Queries of stored releases. Garbage collection, volume checks and diagnostics must respect them."""
