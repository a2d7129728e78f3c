"""Access control for buckets and objects: policies, ACLs and ownership.

This package has no HTTP handling and no I/O.
"""
