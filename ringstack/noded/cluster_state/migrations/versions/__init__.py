"""Revision scripts of the cluster state tables."""
