"""Gnocchi-compatible Metric API (v1).

It covers resources and their history, metrics, measures, archive policies and aggregates.
"""
