"""Validation and execution of server-create requests."""
