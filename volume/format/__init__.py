"""The stored form of a volume: log entries, checkpoints and the block map."""
