"""Background jobs that run after a 202 response, one module per resource type."""
