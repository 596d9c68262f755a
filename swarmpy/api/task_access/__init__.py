"""Exec, file copies and port forwarding in the tasks of any node, relayed over streams to their agents."""
