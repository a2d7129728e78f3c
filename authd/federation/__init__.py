"""Federated login: identity providers, mappings and shadow users."""
