"""Domains, projects and limits."""
