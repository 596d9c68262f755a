"""The cluster CA, join tokens, node certificates and encryption at rest. Pure except for key generation."""
