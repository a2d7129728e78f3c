"""Client library for the object cluster: names, records and quorums.

It is independent of HTTP and of the S3 and Swift APIs.
"""
