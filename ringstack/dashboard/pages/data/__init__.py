"""Console pages of the database and data-processing services."""
