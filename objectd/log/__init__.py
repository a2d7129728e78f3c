"""The append-only log of a device: records, segments and recovery."""
