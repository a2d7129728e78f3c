"""The `ringstack fsck` command, which verifies that all stored data is present."""
