"""Alembic revisions of the queue service."""
