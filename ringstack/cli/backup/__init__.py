"""The `ringstack backup` commands, and the restore of a data directory."""
