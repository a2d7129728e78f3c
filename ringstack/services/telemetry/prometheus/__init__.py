"""Prometheus API: queries for clients such as Grafana, and `remote_write`."""
