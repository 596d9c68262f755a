"""The immutable, indexed cluster state, the changes applied to it, and its invariants. No I/O."""
