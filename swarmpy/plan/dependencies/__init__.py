"""Start order: first starts, updates and starts after a reboot wait for a service's dependencies."""
