"""The import of buckets and users from another S3 service. See docs/guides/import.md."""
