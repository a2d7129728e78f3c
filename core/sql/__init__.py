"""Database access, migrations and row helpers for SQLite and PostgreSQL."""
