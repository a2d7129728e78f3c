"""Creation, storage and scheduling of backup archives. `ringstack.cli.backup` restores them."""
