"""Background jobs for server operations that outlive a request, one module per kind."""
