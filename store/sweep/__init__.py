"""Garbage collection of obsolete tombstones and unreferenced blobs."""
