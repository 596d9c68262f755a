"""The names that version 0.2.0 exported here. The leader writes backups too, so they are a layer below."""

from swarmpy.streams.backup_file import Backup, Manifest, decode, encode, read, write

__all__ = ["Backup", "Manifest", "decode", "encode", "read", "write"]
