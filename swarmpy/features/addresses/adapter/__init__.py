"""keepalived and the DNS providers."""
