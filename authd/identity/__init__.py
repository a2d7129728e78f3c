"""Users, groups and their options."""
