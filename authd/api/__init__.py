"""The identity service's HTTP API, with one module and `ROUTES` per resource type."""
