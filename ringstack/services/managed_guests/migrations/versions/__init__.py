"""Alembic revisions of managed guests."""
