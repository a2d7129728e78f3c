"""The operator API (`/operate/v1`) and code shared with the `ringstack` command."""
