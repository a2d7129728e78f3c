"""The operations on instances and backups, and the reconciler that completes them."""
