"""The copy engine that writes to any S3 service, and the worker that replicates with it."""
