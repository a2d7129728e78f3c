"""Validation and preview of stacks before they change."""
