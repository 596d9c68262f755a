"""The HTTP proxy for routes: the distribution's HAProxy, as a process in the ingress namespace."""
