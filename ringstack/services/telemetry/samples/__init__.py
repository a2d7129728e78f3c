"""Read-only Ceilometer API v2: resources, meters, samples and statistics."""
