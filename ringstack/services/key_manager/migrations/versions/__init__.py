"""Alembic revisions of the key manager."""
