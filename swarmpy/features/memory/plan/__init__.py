"""Decides when a node is short of memory, and who has caused that."""
