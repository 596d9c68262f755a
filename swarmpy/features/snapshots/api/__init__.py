"""The API of snapshots, apart from restoring them."""
