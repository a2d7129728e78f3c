"""Background work on a device: compaction, scrubbing and failure recovery."""
