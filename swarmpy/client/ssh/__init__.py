"""The API over the system's `ssh`. Imported only for an `ssh://` address."""
