"""swarmpy: a Swarm-compatible container orchestrator."""

__version__ = "0.9.0"
