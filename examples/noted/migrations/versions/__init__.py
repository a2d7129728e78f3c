"""Alembic revisions of the notes service."""
