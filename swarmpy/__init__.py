"""swarmpy: a Swarm-compatible container orchestrator."""

__version__ = "0.7.0"
