"""swarmpy's own service settings, which are labels: a parser for each, and their registry."""
