"""The checks and migrations of an upgrade, and the rollback of a node."""
