"""Stack releases: the numbered history of a stack, carrying a release out, its outcome, and rollbacks."""
