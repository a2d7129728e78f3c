"""Glance metadata definitions."""
