"""Policy files and shared settings as rows, with a copy on every node."""
