"""Evacuation of servers from failed hosts, on request and automatically."""
