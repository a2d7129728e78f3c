"""Reads and mutations of objects, built on registers and blobs."""
