"""Backups of all records and blobs to a repository. See docs/internals/backup.md."""
