"""The tools that a developer's Compose file publishes, and that must not be reachable in production."""

_BY_PORT = {
    2345: "Go's debugger",
    5005: "Java's debugger",
    9229: "Node.js's debugger",
    9230: "Node.js's debugger",
    8025: "a mail catcher",
}
_BY_IMAGE = {
    **dict.fromkeys(("adminer", "phpmyadmin", "pgadmin4", "mongo-express"), "a database console"),
    **dict.fromkeys(("mailcatcher", "maildev", "mailhog", "mailpit"), "a mail catcher"),
}


def listening_on(port: int, repository: str) -> str:
    """Return the tool that is probably behind a container's port, or ""."""
    by_port = f"what may be {_BY_PORT[port]}" if port in _BY_PORT else ""
    return _BY_IMAGE.get(repository.rpartition("/")[2], by_port)
