"""Alembic revisions of the networking schema."""
