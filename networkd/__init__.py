"""Networking service: the Networking API and the agent that runs on each host."""
