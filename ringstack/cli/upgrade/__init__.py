"""The `ringstack upgrade` commands."""
