"""The `ringstack demo` command and its scenarios."""
