"""The HTTP API of followed stacks."""
