"""A manager's requests for the history that the nodes hold."""
