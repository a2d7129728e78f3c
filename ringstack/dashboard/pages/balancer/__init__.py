"""Pages for load balancers and their certificates."""
