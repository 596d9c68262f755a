"""Real clusters on a single host, for tests, benchmarks and experiments.

Nodes are built from Linux namespaces, each with its own Docker Engine, and support fault injection. Nothing
here runs in a production cluster.
"""
