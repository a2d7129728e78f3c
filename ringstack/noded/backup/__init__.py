"""Creation, storage and scheduling of backup archives. `ringstack.backup` restores them."""
