"""The copy engine of imports and of bucket replication, which writes to any S3 service."""
