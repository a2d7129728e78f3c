"""The Alembic environment and the revision template that all services share."""
