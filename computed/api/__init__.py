"""The Compute API, with one module per resource type."""
