"""The API route of the overview."""
