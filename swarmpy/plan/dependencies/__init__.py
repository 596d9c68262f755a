"""Start order: holds on a service's first start and updates, until its dependencies meet their conditions."""
