"""Storage of metric points on the ring.

Recent points are in a log, and older points are in immutable blocks.
"""

ACCOUNT = ".meters"  # Not addressable through the S3 or Swift API.
