"""The real proxy and ACME client."""
