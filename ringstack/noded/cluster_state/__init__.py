"""Cluster state in the database, for clouds with high availability."""
