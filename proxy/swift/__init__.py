"""The Swift API."""
