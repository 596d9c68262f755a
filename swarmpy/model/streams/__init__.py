"""The stream kinds between managers and nodes, and their messages."""
