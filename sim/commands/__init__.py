"""The `ringstack sim` and `ringstack check` commands, which `ringstack.cli.main` loads by name."""
