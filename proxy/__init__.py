"""The object store proxy: the store client, and the S3 and Swift APIs on top."""
