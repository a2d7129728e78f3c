"""Operator pages: the ring, nodes and request traces."""
