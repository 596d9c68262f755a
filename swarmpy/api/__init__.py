"""HTTP API: Docker-compatible endpoints, swarmpy extensions and the proxy to the Engine."""
