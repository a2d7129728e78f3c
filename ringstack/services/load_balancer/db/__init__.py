"""Queries and changes of load balancer rows."""
