"""Node-local volumes: where each slot's data is, who may write to it, and how it moves."""
