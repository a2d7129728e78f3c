"""Image upload, import and format checks."""
