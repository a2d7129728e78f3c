"""Alembic revisions of the EC2 service."""
