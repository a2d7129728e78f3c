"""Usage accounting and pricing.

Usage is recorded from the services' rows in the transaction of each change, never from samples.
"""
