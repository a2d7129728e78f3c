"""The `ringstack sim` and `ringstack check` commands, which `cli.main` loads by name."""
