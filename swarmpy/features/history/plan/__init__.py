"""Pure decisions about what the history keeps, and who may read it."""
