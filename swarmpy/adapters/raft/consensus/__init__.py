"""Package docstring is missing."""
