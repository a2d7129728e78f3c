"""The `ringstack` command, with one module per noun."""
