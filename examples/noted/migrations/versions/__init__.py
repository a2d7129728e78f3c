"""Alembic revisions of the journal service."""
