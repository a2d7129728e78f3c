"""EC2's query protocol, derived from botocore's service model."""
