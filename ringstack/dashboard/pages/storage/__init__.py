"""Pages for buckets, objects, volumes and backups."""
