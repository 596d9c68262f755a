"""Snapshots: when one is due, what it holds, what retention removes, and how each volume is protected."""
