"""Managed guests: servers that run an engine for another service, with their agent."""
