"""Alembic revisions of the data processing service."""
