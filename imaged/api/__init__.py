"""HTTP handlers of the image service, with one module per resource type."""
