"""Consistency checks across the services, the hosts and the ring.

This package implements `ringstack check cloud` (docs/operations/check-cloud.md).
"""
