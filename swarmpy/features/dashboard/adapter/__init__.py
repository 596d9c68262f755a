"""The web server: a child process of the daemon, behind the proxy of the routes."""
