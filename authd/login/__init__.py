"""Authentication methods, lockout and rate limits for login."""
