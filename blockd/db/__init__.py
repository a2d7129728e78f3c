"""Database access for volumes, snapshots, attachments and related resources."""
