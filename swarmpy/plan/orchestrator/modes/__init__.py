"""Service modes: replicated, global and their job variants."""
