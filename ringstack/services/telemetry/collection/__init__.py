"""Collection of the cloud's own measurements, from hosts and database rows.

They are stored under the tenants' resources and metrics.
"""
