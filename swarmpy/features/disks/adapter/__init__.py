"""The host's resources and the Engine's storage."""
