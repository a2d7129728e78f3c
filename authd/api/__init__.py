"""The identity service's HTTP API, with one module per resource type."""
