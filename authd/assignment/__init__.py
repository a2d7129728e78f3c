"""Roles, role assignments and the scopes that they grant."""
