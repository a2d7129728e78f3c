"""The `ringstack test` commands, and the process that `ringstack test start` runs."""
