"""`swarmpy user`: who may use the managers' TLS listener, and for what."""
