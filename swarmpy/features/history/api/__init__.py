"""The API routes of the history."""
