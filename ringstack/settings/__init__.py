"""The settings file `ringstack.toml`: its schema, its edits and the order of precedence."""
