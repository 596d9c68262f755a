"""The API as the web server reaches it, and the supervisor of both."""
