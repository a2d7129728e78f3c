"""Numeric aggregation of metrics over time and across metrics.

Only the meter daemon imports this package.
"""
