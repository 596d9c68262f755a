"""Leader-side network planning: network tables, connection draining, key rotation and diagnostics."""
