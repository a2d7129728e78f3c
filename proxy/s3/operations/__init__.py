"""The handlers of the S3 operations, and the lifecycle worker."""
