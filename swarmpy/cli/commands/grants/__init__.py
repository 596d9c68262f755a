"""`swarmpy grant`: what the deployers of a stack may use."""
