"""Request handlers of the Networking API, with one module per resource type."""
