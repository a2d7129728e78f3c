"""The shell around the engine: it commits transactions to a project's log on the ring."""
