"""HTTP routes: HAProxy on every node, and the certificates of its hosts."""
