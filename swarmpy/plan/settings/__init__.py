"""Applies a stack's settings to specs. It is core because a service's rollback must respect them too."""
