"""HTTP routes: a proxy on every node, and the certificates that it serves."""
