"""Compute service: the Compute and Placement APIs, scheduler and host agent."""
