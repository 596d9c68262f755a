"""Users and their TLS listener: endpoints, authentication, connections and their limits."""
