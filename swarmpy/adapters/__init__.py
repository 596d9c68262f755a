"""Real implementations of the ports: one module or package per external system."""
