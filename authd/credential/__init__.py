"""Credentials: access keys, application credentials and trusts."""
