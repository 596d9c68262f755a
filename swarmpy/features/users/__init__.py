"""Users, their tokens and grants, and the API's TLS listener."""
