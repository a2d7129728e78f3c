"""Pages for users, projects, access keys and identity providers."""
