"""The interfaces to keepalived and to the DNS providers."""
