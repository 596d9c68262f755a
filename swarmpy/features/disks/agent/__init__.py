"""Keeps a node's disks from filling: measures them, records what swarmpy puts on them, and removes it."""
