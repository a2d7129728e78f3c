"""Creation, storage and scheduling of backup archives. `cli.backup` restores them."""
