"""Ceilometer's own API v2, for reading: what the cloud measures as resources, meters, samples and statistics."""
