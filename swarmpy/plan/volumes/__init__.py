"""Node-local volumes as placement sees them: where each slot's data is, and who may write to it."""
