"""Rebalancing: which tasks may move, the moves that even them out, and carrying those out."""
