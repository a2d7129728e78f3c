"""Alembic revisions of the load balancer service."""
