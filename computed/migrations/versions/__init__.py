"""Alembic revisions of the compute schema, in order."""
