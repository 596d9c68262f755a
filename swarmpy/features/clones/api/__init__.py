"""The route that clones a stack."""
