"""Fault tests against real processes."""
