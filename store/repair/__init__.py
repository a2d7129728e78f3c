"""Replica repair for registers that missed writes and for missing blobs."""
