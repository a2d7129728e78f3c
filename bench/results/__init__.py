"""The comparison of benchmark results, and their tables and charts."""
