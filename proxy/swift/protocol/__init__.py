"""The Swift wire formats: paths, queries, headers, listings and errors."""
