"""The node's part: it makes the copies, and decides whether one may be put back unasked."""
