"""Access to other machines through the system's `ssh`. Imported only for an `ssh://` address."""
