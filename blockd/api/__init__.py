"""The block storage HTTP API, with one module per resource type."""
