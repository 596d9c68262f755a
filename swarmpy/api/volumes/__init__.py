"""Operations on the volumes of all nodes, run by the manager that serves the request."""
