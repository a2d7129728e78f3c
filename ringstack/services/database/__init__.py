"""The database service, which implements Trove's API v1.0 with PostgreSQL and MariaDB."""
